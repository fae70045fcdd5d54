//! Readiness, the views of under-replicated groups, and `safe-to-stop`.

use super::*;

const ALL_GROUPS: &str = "groups 1, 2, 3, 4, 5, 6";

/// Wipes node 3 of a quiesced cluster and starts it again. It is never ready.
fn wiped(name: &str, flags: &[&str]) -> Monitored {
    let mut cluster = Cluster::prepare(name);
    cluster.layout.cores = 2;
    let mut nodes = Monitored::start(cluster, &[]);
    nodes.write(&["SET", "key", "kept"]);
    wait_for_text(&["safe to stop"], || {
        nodes.cluster.admin(1, "node safe-to-stop 1").unwrap_or_default()
    });
    nodes.wait_until_quiesced();
    nodes.cluster.wipe(3);
    let mut command = nodes.command(3);
    command.args(flags);
    nodes.cluster.run(3, command);
    nodes
}

/// Waits until node 3 names its missing replicas, and checks that it is not ready meanwhile.
fn wait_until_missing(nodes: &Monitored, groups: &str) {
    wait_for_text(&[&format!("the replica on this node is missing: {groups}")], || {
        let (status, body) = nodes.get(3, "/readyz");
        assert_ne!(status, 200, "{body}");
        body
    });
}

#[test]
fn a_wiped_node_is_ready_only_when_its_replicas_work() {
    let mut nodes = wiped("wiped", &[]);
    // A group that it led elects a leader that refills the empty replica. The others drop theirs.
    wait_until_missing(&nodes, "group");
    let status =
        wait_for_text(&["3 of 3 nodes reachable", "under-replicated", "node 3 missing"], || {
            nodes.console(&["status"]).err().unwrap_or_default()
        });
    let line = status.lines().find(|line| line.ends_with(": node 3 missing")).unwrap();
    let group: u64 = line.split([' ', ':']).find_map(|word| word.parse().ok()).unwrap();
    let key = nodes.cluster.key_of(group);

    nodes.cluster.kill(1);
    wait_for_text(&["CLUSTERDOWN", "node 1 unreachable"], || {
        error_of(nodes.cluster.client(2), &["GET", &key])
    });
    for node in [2, 3] {
        wait_for_text(&["(503, ", "no quorum: group"], || {
            format!("{:?}", nodes.get(node, "/readyz"))
        });
    }
    wait_for_text(&["node 1 unreachable", "without quorum", "replicas on node 3 missing"], || {
        nodes.cluster.process(2).output()
    });
}

#[test]
fn every_view_shows_the_replicas_that_a_rejoined_node_lacks() {
    let nodes = wiped("rejoined", &["--join"]);
    wait_until_missing(&nodes, ALL_GROUPS);
    let failing = |words: &[&str]| nodes.console(words).err().unwrap_or_default();
    let summary = "6 of 6 groups have a leader, 6 under-replicated";
    wait_for_text(&[summary, "group 6: node 3 missing"], || failing(&["status"]));
    wait_for_text(&[summary, "node 3 missing"], || failing(&["top", "--once", "--every", "10ms"]));
    for (node, own) in [(1, 0), (2, 0), (3, 6)] {
        wait_for("the metrics and the state show it", || {
            let names = ["groups_under_replicated", "groups_without_quorum", "replicas_unhealthy"];
            names.map(|name| nodes.metric(node, name)) == [6, 0, own].map(Some)
                && nodes.get(node, "/v1/state").1.matches(r#""faults":{"3":"missing"}"#).count()
                    == 6
        });
    }
    [1, 2].into_iter().for_each(|node| nodes.wait_until_ready(node));

    let admin = |words| nodes.cluster.admin(1, words);
    let why = "group 4: only 1 of 3 voters would work; node 3 has no replica";
    wait_for_text(&[why, ALL_GROUPS], || admin("node safe-to-stop 1").unwrap_err());
    wait_for_text(&["node 3 is safe to stop"], || admin("node safe-to-stop 3").unwrap_or_default());
    assert!(admin("node safe-to-stop 9").unwrap_err().contains("node 9 is not a member"));
    wait_for_text(&["group 4: node 3 was not checked: it has no replica"], || {
        admin("check").unwrap_err()
    });

    admin("group add-replica all 3").unwrap();
    nodes.wait_until_ready(3);
    wait_for("status succeeds", || nodes.console(&["status"]).is_ok());
    wait_for("node 1 is safe to stop", || admin("node safe-to-stop 1").is_ok());
    assert_eq!(nodes.write(&["GET", "key"]).text(), "kept");
}

#[test]
fn readiness_is_steady_while_replicas_move_under_load() {
    let mut nodes = Monitored::start(Cluster::prepare("steady"), &[]);
    let new = nodes.cluster.prepare_joiner();
    nodes.start_node(new);
    wait_for("the new node listens", || nodes.get(new, "/readyz").0 == 503);
    nodes.cluster.admin(1, &nodes.cluster.add_command(new)).unwrap();
    (1..=4).for_each(|node| nodes.wait_until_ready(node));
    let mut probes = 0;
    let probe = || {
        for node in 1..=4 {
            let (status, body) = nodes.get(node, "/readyz");
            assert_eq!(status, 200, "node {node}: {body}");
            probes += 1;
        }
        thread::sleep(Duration::from_millis(20));
    };
    nodes.under_load(|| {
        repeating(probe, || {
            nodes.cluster.admin(1, "node replace 3 4").unwrap();
            wait_for("node 1 is safe to stop", || {
                nodes.cluster.admin(1, "node safe-to-stop 1").is_ok()
            });
        });
    });
    println!("all {probes} probes returned 200");
}
