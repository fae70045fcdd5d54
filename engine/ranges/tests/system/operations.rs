//! Starting, changing and inspecting a cluster.

mod backups;
mod load;
mod slow_steps;

use std::path::Path;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use engine::{NodeId, Op};
use ranges::bare::{FIRST_RANGE, HOME, is_stored, parse_record, read_record, write_record};
use ranges::kv::KeyValue;
use ranges::storage::MemoryStorage;
use ranges::{
    AdminError, Client, Config, Node, RangeCheck, Rows, Service, StartError, Status, TestCluster,
};
use test_support::temp_dir;
use test_support::wait::{TIMEOUT, wait_for};

const KEYS: [&str; 3] = ["a", "m", "z"];

fn start(dir: &Path, nodes: u64) -> TestCluster<KeyValue> {
    let adjust = |config: &mut Config| config.election_timeout_ms = 300;
    TestCluster::with_config(dir, nodes, KeyValue, adjust).unwrap()
}

fn single(dir: &Path) -> Config {
    Config::new(1, dir, [(1, ([127, 0, 0, 1], 0).into())])
}

fn fill(client: &Client<KeyValue>) {
    for key in KEYS {
        client.put(key, key).wait().unwrap();
    }
}

fn assert_filled(client: &Client<KeyValue>) {
    for key in KEYS {
        assert_eq!(client.get(key).wait().unwrap().unwrap(), key);
    }
}

fn wait_for_status(
    cluster: &TestCluster<KeyValue>,
    node: u64,
    accepts: impl Fn(&Status) -> bool,
) -> Status {
    wait_for("the expected status", || {
        let status = cluster.admin(node).status().unwrap();
        if accepts(&status) { Ok(status) } else { Err(status.to_string()) }
    })
}

fn wait_for_status_text(node: &Node<KeyValue>, parts: &[&str]) {
    let admin = node.admin().with_timeout(Duration::from_millis(500));
    wait_for("the expected status", || {
        let text = admin.status().unwrap().to_string();
        if parts.iter().all(|part| text.contains(part)) { Ok(()) } else { Err(text) }
    });
}

/// Records the rebuilding of a replica, as the autopilot does when a node's disk fails.
fn record_repair(cluster: &TestCluster<KeyValue>, node: u64) {
    let client = cluster.engine(1).client().forwarding();
    let repair = serde_json::json!({"add": node, "remove": [], "voters": 3, "reason": "Repair"});
    wait_for("the stored record", || {
        let Op::Read(query) = read_record() else { unreachable!() };
        let (version, mut record) = parse_record(&client.read(HOME, query).wait().ok()?)?;
        record.moves.insert(FIRST_RANGE.0, serde_json::from_value(repair.clone()).unwrap());
        let Op::Write(command) = write_record(version, &record) else { unreachable!() };
        is_stored(&client.write(HOME, command).wait().ok()?).then_some(())
    });
}

fn has_voters(status: &Status, voters: &[u64]) -> bool {
    status.warnings.is_empty() && status.ranges.iter().all(|range| range.voters == voters)
}

#[test]
fn a_node_starts_again_while_its_old_handles_exist() {
    let dir = temp_dir();
    let config = single(&dir.path().join("new/data"));
    let node = Node::start(config.clone(), KeyValue).unwrap();
    let (client, admin) = (node.client(), node.admin());
    fill(&client);
    let mut placement = admin.placement().unwrap();
    (placement.enabled, placement.grace_ms) = (false, 12_345);
    admin.set_placement(placement).unwrap();
    admin.split_at("m").unwrap();
    assert!(matches!(Node::start(config.clone(), KeyValue), Err(StartError::Storage(..))));
    node.shutdown();

    let refusal = |config: &Config| Node::start(config.clone(), KeyValue).unwrap_err().to_string();
    let mut renamed = config.clone();
    renamed.cluster = "other".into();
    assert!(refusal(&renamed).contains(r#"`cluster` is "other""#));
    let (database, aside) = (config.data.join("database"), dir.path().join("aside"));
    std::fs::rename(&database, &aside).unwrap();
    assert!(refusal(&config).contains("`database/` is missing"));
    std::fs::rename(aside, database).unwrap();

    let node = Node::start(config, KeyValue).unwrap();
    assert_filled(&node.client());
    assert_eq!(node.admin().placement().unwrap().grace_ms, 12_345);
    assert!(client.get("a").wait().is_err());
    assert!(matches!(admin.split_at("m"), Err(AdminError::Stopped)));
}

#[test]
fn a_node_on_another_storage_has_all_metrics_under_its_prefix() {
    let dir = temp_dir();
    let builder = || Node::builder(single(dir.path()), KeyValue).storage(MemoryStorage::default());
    let too_small = builder().engine_config(|engine| engine.segment_bytes = 4 << 20).start();
    assert!(too_small.unwrap_err().to_string().contains("segment_bytes"));
    let node = builder().start().unwrap();
    fill(&node.client());
    assert!(!dir.path().join("database").exists());

    let page = node.prometheus("bank");
    for line in page.lines() {
        let name = line.trim_start_matches("# HELP ").trim_start_matches("# TYPE ");
        assert!(name.starts_with("bank_"), "{line}");
    }
    for sample in ["\nbank_ranges 1\n", "\nbank_requests_total{", "\nbank_router_"] {
        assert!(page.contains(sample), "{sample} is missing in {page}");
    }
    let admin = node.admin();
    let on_shard = node.engine().spawn_on(0, |_| async move { admin.status() }).unwrap();
    assert!(matches!(on_shard.wait().unwrap(), Err(AdminError::Refused(_))));

    // An empty storage is filled from the log, but the log of a split's child lacks its rows.
    node.shutdown();
    let node = builder().start().unwrap();
    assert_filled(&node.client());
    node.admin().split_at("m").unwrap();
    node.shutdown();
    let parts = ["range 3: the replica on node 1 is stopped: ", "range 3 ?..: unknown size"];
    wait_for_status_text(&builder().start().unwrap(), &parts);
}

#[test]
fn the_status_of_a_new_cluster_names_the_missing_founder() {
    let dir = temp_dir();
    let addresses = [1, 2, 3].map(|id| (id, test_support::ports::address()));
    let nodes = [1, 2].map(|id| {
        let mut config = Config::new(id, dir.path().join(id.to_string()), addresses);
        config.cores = 1;
        Node::start(config, KeyValue).unwrap()
    });
    let second = format!("node 2 at {}: up", addresses[1].1);
    wait_for_status_text(&nodes[0], &["waits for founder 3", &second, "service version 1"]);
}

#[test]
fn a_single_node_grows_and_is_replaced_without_a_test_cluster() {
    let dir = temp_dir();
    let addresses = [1, 2, 3].map(|id| (id, test_support::ports::address()));
    let start = |id: u64| {
        let listed = addresses[..id as usize].iter().copied();
        let mut config = Config::new(id, dir.path().join(id.to_string()), listed);
        (config.cores, config.join) = (1, id > 1);
        Node::start(config, KeyValue).unwrap()
    };
    let first = start(1);
    fill(&first.client());
    let second = start(2);
    first.admin().add_node(2, addresses[1].1).unwrap();
    let third = start(3);
    second.admin().replace_node(1, 3, addresses[2].1).unwrap();
    drop(first);
    assert_filled(&third.client());
}

#[test]
fn nodes_are_added_replaced_drained_and_removed() {
    let dir = temp_dir();
    let mut cluster = start(dir.path(), 1);
    fill(&cluster.client(1));
    cluster.split_at("m").unwrap();
    let admin = cluster.admin(1);
    for node in [2, 3] {
        cluster.start(node).unwrap();
        admin.add_node(node, cluster.address(node).unwrap()).unwrap();
    }
    wait_for_status(&cluster, 1, |status| has_voters(status, &[1, 2, 3]));
    assert!(admin.drain_node(3).unwrap_err().to_string().contains("add a node"));
    assert!(admin.remove_node(3).unwrap_err().to_string().contains("drain"));

    cluster.kill(2);
    record_repair(&cluster, 2);
    cluster.start(4).unwrap();
    admin.replace_node(2, 4, cluster.address(4).unwrap()).unwrap();
    cluster.start(5).unwrap();
    admin.add_node(5, cluster.address(5).unwrap()).unwrap();
    admin.drain_node(1).unwrap();
    wait_for_status(&cluster, 1, |status| status.nodes[0].is_drained);
    admin.remove_node(1).unwrap();
    cluster.stop(1);

    let status = wait_for_status(&cluster, 5, |status| has_voters(status, &[3, 4, 5]));
    assert_eq!((status.nodes.len(), status.ranges.len()), (3, 2));
    assert_filled(&cluster.client(5));
}

#[test]
fn a_node_with_a_lost_disk_gets_its_replicas_back() {
    let dir = temp_dir();
    let mut cluster = start(dir.path(), 3);
    fill(&cluster.client(1));
    cluster.split_at("m").unwrap();
    let are_equal = |cluster: &TestCluster<KeyValue>| {
        let checks = cluster.admin(1).check().unwrap();
        let equal = checks.iter().filter(|it| it.is_ok() && it.digests.len() == 3).count();
        if equal == 2 { Ok(()) } else { Err(checks) }
    };
    wait_for("equal replicas", || are_equal(&cluster));
    cluster.kill(3);
    std::fs::remove_dir_all(cluster.data_dir(3)).unwrap();
    cluster.start(3).unwrap();
    wait_for_status(&cluster, 1, |status| has_voters(status, &[1, 2, 3]));
    wait_for("equal replicas", || are_equal(&cluster));
}

#[test]
fn the_survivor_of_a_lost_majority_reports_its_ranges_and_recovers_them() {
    let dir = temp_dir();
    let mut cluster = start(dir.path(), 3);
    fill(&cluster.client(1));
    for key in ["m", "m", ""] {
        cluster.split_at(key).unwrap();
    }
    wait_for("equal replicas", || cluster.admin(1).check().unwrap().iter().all(RangeCheck::is_ok));
    cluster.kill(2);
    cluster.kill(3);

    let json = serde_json::to_string(&cluster.admin(1).status().unwrap()).unwrap();
    let text = serde_json::from_str::<Status>(&json).unwrap().to_string();
    for part in [r#"range 2 "".."m":"#, r#"range 3 "m"..:"#, "3], no leader", "node 3 is down"] {
        assert!(text.contains(part), "{part} is missing in {text}");
    }

    let client = cluster.engine(1).client();
    std::thread::scope(|scope| {
        for lost in client.health(TIMEOUT).groups.into_iter().filter(|group| !group.has_quorum) {
            let admin = client.cluster_admin(TIMEOUT);
            let file = dir.path().join(lost.group.0.to_string());
            scope.spawn(move || admin.recover_group(lost.group, &[NodeId(1)], file).unwrap());
        }
    });
    assert_filled(&cluster.client(1));
    cluster.admin(1).remove_node(2).unwrap();
    assert_eq!(cluster.admin(1).backup(dir.path().join("backup"), |_| {}).unwrap().ranges, 2);
}

/// Stores another value in each call.
#[derive(Default)]
struct Diverging(AtomicU8);

impl Service for Diverging {
    type Command = ();
    type Query = ();
    type Reply = ();
    type Error = ();
    const VERSION: u8 = 2;

    /// Its backups stand for those of a later version of that service.
    fn name() -> &'static str {
        KeyValue::name()
    }

    fn apply(&self, _: &[u8], (): (), rows: &mut Rows<'_>) -> Result<(), ()> {
        rows.store("calls", &self.0.fetch_add(1, Ordering::Relaxed));
        Ok(())
    }

    fn read(&self, _: &[u8], (): (), _: &Rows<'_>) -> Result<(), ()> {
        Ok(())
    }
}

#[test]
fn a_check_finds_the_range_that_has_diverged() {
    let dir = temp_dir();
    let cluster = TestCluster::new(dir.path(), 2, Diverging::default()).unwrap();
    cluster.split_at("m").unwrap();
    (1..=2).for_each(|node| crate::evaluation::run_commands_on_all_replicas(cluster.engine(node)));
    cluster.client(1).write("z", ()).wait().unwrap();
    let checks = cluster.admin(2).check().unwrap();
    assert_eq!(Vec::from_iter(checks.iter().map(RangeCheck::has_diverged)), [false, true]);
}
