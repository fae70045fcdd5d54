use ranges::TestCluster;
use ranges::kv::KeyValue;

fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let dir = tempfile::tempdir()?;
    let mut cluster = TestCluster::new(dir.path(), 3, KeyValue)?;
    cluster.client(1).put("pear", "green").wait()?;
    cluster.split_at("m")?;
    cluster.kill(1);
    assert_eq!(cluster.client(2).get("pear").wait()?, Some("green".into()));
    Ok(())
}
