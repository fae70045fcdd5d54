//! No command depends on the versions of the peers, because the handshake refuses old ones.

use test_support::resp::Reply;

use super::*;

pub(crate) fn assert_takes_every_write(cluster: &Cluster, node: usize) {
    let large = "x".repeat(5 << 20);
    for words in [&["MSET", "a", "1", "b", "1"][..], &["MSET", "a", &large, "b", "2"]] {
        wait_for("the write", || {
            ask(cluster.client(node), words).is_ok_and(|reply| reply == Reply::Text("OK".into()))
        });
    }
}

#[test]
fn a_node_that_has_never_started_or_is_too_old_disables_no_command() {
    let mut cluster = prepare("versions");
    (1..=2).for_each(|node| start(&mut cluster, node, "fail"));
    assert_takes_every_write(&cluster, 1);
    let _older = cluster.start_old_version(3);
    for node in [1, 2] {
        cluster.process(node).wait_for_output("Stop the whole cluster");
        assert_takes_every_write(&cluster, node);
    }
}
