//! A handoff takes the cached replies of its own slots, and no others.

use test_support::resp::{Reply, connect, slot};
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::node::info_number;
use crate::support::transactions::client::{Client, Request};

const SESSIONS: usize = 2000;
const REPLY_BYTES: usize = 1000;

#[test]
fn a_move_copies_only_the_replies_of_its_slots() {
    let mut cluster = Cluster::prepare("session-slots");
    (cluster.layout.groups, cluster.layout.snapshot_log_bytes) = (2, 1 << 20);
    let mut cluster = cluster.with_standalone().started();
    let mut client = Client::standalone(&cluster.layout.standalone, 0);
    let keys = (0..).map(|n| format!("key{n}")).filter(|key| (100..8192).contains(&slot(key)));
    let keys = Vec::from_iter(keys.take(20));
    let value = "v".repeat(REPLY_BYTES);
    client.retry(&Request::set_all("MSET", &keys, &value));
    let sessions = connect(cluster.standalone_addr(1)).pipeline(&["FLARE.SESSION OPEN"; SESSIONS]);
    let writes = sessions
        .iter()
        .zip(keys.iter().cycle())
        .map(|(session, key)| format!("FLARE.ONCE {} 0 0 GETEX {key} PERSIST", session.integer()));
    let writes = Vec::from_iter(writes);
    // Each connection's writes are forwarded one at a time.
    let send_all = |cluster: &Cluster| {
        std::thread::scope(|scope| {
            for part in writes.chunks(SESSIONS / 40) {
                scope.spawn(|| {
                    let replies = connect(cluster.standalone_addr(1)).pipeline(part);
                    for (write, reply) in part.iter().zip(replies) {
                        let reply = match reply {
                            Reply::Error(_) => Client::standalone(&cluster.layout.standalone, 0)
                                .retry(&Request::command(write.split(' '))),
                            reply => reply,
                        };
                        assert!(reply == Reply::Text(value.clone()), "{write:?}: {reply:?}");
                    }
                });
            }
        });
    };
    send_all(&cluster);
    // From now on, a write that is applied again returns null.
    client.retry(&Request::command(["FLUSHALL"]));

    let assert_one_copy = |cluster: &Cluster, when: &str| {
        let one_copy = (SESSIONS * REPLY_BYTES) as u64;
        wait_for("node 1 holds one copy of the replies", || {
            match info_number(cluster.client(1), "used_memory_dataset") {
                bytes if (one_copy..one_copy * 5 / 4).contains(&bytes) => {
                    println!("{bytes} bytes {when}");
                    Ok(())
                }
                bytes => Err(format!("{bytes} bytes {when}")),
            }
        });
    };
    assert_one_copy(&cluster, "before the moves");
    for empty in 1..=5 {
        cluster.admin(1, &format!("slots move {empty}-{empty} 2")).unwrap();
    }
    assert_one_copy(&cluster, "after moving five empty slots");
    for step in ["slots move 2000-3999 2", "group split 1 --slot 6000", "group merge 3 2"] {
        cluster.admin(1, step).unwrap();
    }
    cluster.kill(1);
    cluster.start_node(1);
    cluster.wait_until_ready();
    assert_one_copy(&cluster, "after a move, a split, a merge and a restart");
    send_all(&cluster);
}
