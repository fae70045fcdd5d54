//! `flaredb import` from a real Redis process, while the import and the leaders are killed.

use test_support::settings::scaled;
use test_support::wait::wait_for;

use crate::support::import::workload::{fill, start_writer};
use crate::support::import::{CHECKPOINT, Target, start_source};

#[test]
fn an_import_under_writes_and_kills_ends_equal() {
    let keys = scaled(3000);
    let Some(source) = start_source("--repl-backlog-size 64mb") else { return };
    let writer = start_writer(source.address(), fill(&source, keys));
    let mut target = Target::start("import-kills", &source);
    let checkpoint = |target: &Target| format!("{:?}", target.ask(&format!("GET {CHECKPOINT}")));
    let kill_leader = |target: &mut Target| {
        let (_, leader) = target.cluster.owner(CHECKPOINT);
        target.cluster.kill(leader);
        target.cluster.start_node(leader);
    };

    let mut import = target.import("");
    wait_for("keys arrive", || {
        ["Loading", "Following"].iter().any(|it| checkpoint(&target).contains(it))
    });
    import.kill();
    let mut outputs = import.output();
    import = target.import("");
    import.wait_for_output("resuming from");
    kill_leader(&mut target);
    for _ in 0..2 {
        target.catch_up(&source, "marker", &mut import);
        import.kill();
        outputs += &import.output();
        import = target.import("");
    }
    target.catch_up(&source, "marker", &mut import);
    kill_leader(&mut target);
    target.catch_up(&source, "marker", &mut import);
    import.wait_for_output("following 1 of 1 primaries: lag");
    import.kill();
    outputs += &import.output();
    // The snapshot for the comparison takes a second, so that it spans many rounds of the writer.
    source.run(&format!("CONFIG SET rdb-key-save-delay {}", 1_000_000 / keys));
    outputs += &target.expect("--cut-over", 1, "writes during the comparison");
    source.run("CONFIG SET rdb-key-save-delay 0");
    let commands = writer.stop();
    outputs += &target.expect("--cut-over", 0, ", 0 differ");
    let count = target.assert_equal(&[&source]);
    println!("{outputs}the source took {commands} commands; {count} keys are equal");
    assert_eq!(outputs.matches("received a snapshot").count(), 1);
    assert!(count >= keys && !outputs.contains("copies the keys") && !outputs.contains("copying"));
}
