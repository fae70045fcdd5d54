//! The reads that a protocol runs during its callback.

use super::*;
use crate::api::apply_batch::ApplyBatch;
use crate::api::local_reader::{LocalReader, LocalReply};
use crate::api::read_progress::ReadProgress;
use crate::api::slice::SliceLength;

/// Replies with the query. Some queries name a reason to decline them.
struct Echo;

impl StateMachine for Echo {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while batch.next_entry().is_some() {}
    }

    fn read(&mut self, query: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(query);
        assert_ne!(query, b"panics");
    }

    fn read_step(
        &mut self,
        query: &[u8],
        progress: &mut ReadProgress,
        reply: &mut Vec<u8>,
    ) -> Option<Bytes> {
        if query == b"suspends" {
            progress.suspend(Box::new(1));
        }
        self.read_shared(query, reply)
    }

    fn allows_local_read(&self, query: &[u8]) -> bool {
        query != b"locked"
    }

    fn is_final(&self, reply: &[u8]) -> bool {
        reply != b"provisional"
    }

    fn digest(&self) -> u64 {
        0
    }
}

/// A cluster in which node 1 is the only voter.
fn sole_voter() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.members[0].world.log.is_sole_voter = true;
    cluster.restart(0);
    let shard = &mut cluster.members[0].shard;
    shard.ctx.replicas.get_mut(GROUP).unwrap().machine = Box::new(Echo);
    shard.catch_panics();
    shard.campaign_where_preferred(|_| true);
    cluster.pass(3);
    cluster
}

fn is_served(cluster: &mut Cluster, query: &[u8]) -> bool {
    let reply = cluster.members[0].shard.read_now(GROUP, query).map(LocalReply::into_bytes);
    reply.inspect(|reply| assert_eq!(&reply[..], query)).is_some()
}

#[test]
fn a_declined_read_is_not_counted_and_leaves_no_partial_reply() {
    let mut cluster = sole_voter();
    for query in ["panics", "suspends", "locked", "provisional"] {
        assert!(!is_served(&mut cluster, query.as_bytes()), "{query}");
        assert!(is_served(&mut cluster, b"a"), "after {query}");
    }
    let shard = &mut cluster.members[0].shard;
    assert!(shard.read_now(GroupId(2), b"a").is_none());
    assert_eq!((shard.ctx.metrics.requests.read(), shard.ctx.metrics.reads.read()), (4, 4));
}

#[test]
fn each_turn_renews_the_slice_and_the_reply_bytes() {
    let mut cluster = sole_voter();
    cluster.members[0].shard.ctx.limits.slice = SliceLength::Steps(2);
    assert_eq!([b"a"; 3].map(|query| is_served(&mut cluster, query)), [true, true, false]);
    cluster.turn_all();
    assert!(is_served(&mut cluster, "x".repeat(1 << 20).as_bytes()));
    assert!(!is_served(&mut cluster, b"a"));
    cluster.turn_all();
    assert!(is_served(&mut cluster, b"a"));
}

#[test]
fn a_replica_without_a_lease_or_with_a_failed_log_declines() {
    let mut cluster = Cluster::led();
    cluster.write(0, 1);
    cluster.pass(30);
    assert!(cluster.members.iter_mut().all(|it| it.shard.read_now(GROUP, b"").is_none()));

    let mut cluster = sole_voter();
    cluster.members[0].world.log_fails = true;
    cluster.write(0, 1);
    cluster.settle();
    assert!(!is_served(&mut cluster, b"a"));
}
