//! Tests `RaftNode` with real sockets and files.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use chainfire::{
    Bytes, ChangeError, ChangeRefusal, Condition, LogId, NodeConfig, NodeId, NodeOptions, RaftNode,
    ReadError, StartError, StateMachine, Tls, TransferError, WriteError,
};
use test_support::certs::Authority;
use test_support::temp_dir;
use test_support::wait::wait_for_async;
use tokio::sync::{Semaphore, oneshot};

use crate::support::{List, config, items, leader, members, start, start_all, wait_for_voters};

async fn append(node: &RaftNode<List>, from: u64, to: u64, bytes: usize) {
    for number in from..to {
        let mut item = number.to_string().into_bytes();
        item.resize(bytes.max(item.len()), b'.');
        node.propose(item).await.unwrap();
    }
}

#[tokio::test]
async fn every_member_takes_commands_and_reads_and_all_come_back_with_everything() {
    let (dir, members) = (temp_dir(), members(3));
    let nodes = start_all(&members, dir.path()).await;
    for round in 0..30 {
        let writer = &nodes[round % 3];
        let length = writer.propose(format!("{round}")).await.unwrap();
        assert_eq!(length, round + 1, "the reply is that of the state machine");
        let seen = nodes[(round + 1) % 3].read(|list| list.items.len()).await.unwrap();
        assert!(seen > round, "a read missed an acknowledged write");
    }
    let all: Vec<_> = (0..30).map(|n| Bytes::from(n.to_string())).collect();
    for node in &nodes {
        node.shutdown().await;
        assert_eq!(node.propose("late").await, Err(WriteError::Stopped));
    }
    let again = start_all(&members, dir.path()).await;
    for node in &again {
        assert_eq!(node.read(|list| list.items.clone()).await.unwrap(), all);
    }
}

#[tokio::test]
async fn many_callers_share_the_writes_of_the_log_and_keep_their_order() {
    let (dir, members) = (temp_dir(), members(3));
    let nodes = start_all(&members, dir.path()).await;
    let callers = (0..48).map(|caller| {
        let node = nodes[caller % 3].clone();
        tokio::spawn(async move {
            for number in 0..20 {
                node.propose(format!("{caller}/{number}")).await.unwrap();
            }
        })
    });
    for caller in callers.collect::<Vec<_>>() {
        caller.await.unwrap();
    }
    let all = nodes[0].read(|list| list.items.clone()).await.unwrap();
    assert_eq!(all.len(), 48 * 20);
    for caller in 0..48 {
        let prefix = format!("{caller}/");
        let own = all.iter().filter(|item| item.starts_with(prefix.as_bytes())).cloned();
        let expected: Vec<_> = (0..20).map(|n| Bytes::from(format!("{caller}/{n}"))).collect();
        assert_eq!(own.collect::<Vec<_>>(), expected);
    }
}

#[tokio::test]
async fn more_than_a_leader_takes_at_once_gets_through_a_follower() {
    let (dir, members) = (temp_dir(), members(3));
    let nodes = start_all(&members, dir.path()).await;
    nodes[0].propose("x").await.unwrap();
    let follower = &nodes[(leader(&nodes).await + 1) % 3];
    let callers = (0..150).map(|_| {
        let follower = follower.clone();
        tokio::spawn(async move { follower.propose(vec![b'x'; 200 << 10]).await })
    });
    let callers: Vec<_> = callers.collect();
    // The follower itself rejects an oversized command, and the other proposals succeed.
    assert_eq!(follower.propose(vec![b'x'; 9 << 20]).await, Err(WriteError::TooLarge));
    for caller in callers {
        caller.await.unwrap().unwrap();
    }
    assert_eq!(follower.read(|list| list.items.len()).await.unwrap(), 151);
}

#[tokio::test]
async fn much_at_once_goes_into_a_log_of_small_segments() {
    let (dir, members) = (temp_dir(), members(1));
    let small = NodeConfig { segment_bytes: 64 << 10, ..config(1, &members, dir.path()) };
    let node = start(small).await;
    let callers = (0..300).map(|_| {
        let node = node.clone();
        tokio::spawn(async move { node.propose(vec![b'x'; 1000]).await })
    });
    for caller in callers.collect::<Vec<_>>() {
        caller.await.unwrap().unwrap();
    }
    assert_eq!(node.propose(vec![b'x'; 16 << 10]).await, Ok(301));
    assert_eq!(node.propose(vec![b'x'; (16 << 10) + 1]).await, Err(WriteError::TooLarge));
}

#[tokio::test]
async fn a_learner_catches_up_by_a_snapshot_and_takes_the_place_of_a_member() {
    let (dir, all) = (temp_dir(), members(4));
    let mut first = all.clone();
    first.remove(&NodeId(4));
    let nodes = start_all(&first, dir.path()).await;
    append(&nodes[0], 0, 40, 50_000).await;
    let leading = leader(&nodes).await;
    // The log is kept back to the snapshot before the newest one.
    assert!(nodes[leading].snapshot().await.is_some());
    append(&nodes[0], 40, 50, 10).await;
    assert!(nodes[leading].snapshot().await.is_some());

    let unknown = nodes[0].promote(NodeId(4)).await;
    assert_eq!(unknown, Err(ChangeError::Refused(ChangeRefusal::NotAMember)));
    let joining = NodeConfig { join: true, ..config(4, &all, dir.path()) };
    let joiner = start(joining).await;
    for node in &nodes {
        node.set_peer_address(NodeId(4), all[&NodeId(4)]).await;
    }
    nodes[0].add_learner(NodeId(4)).await.unwrap();
    wait_for_async("the learner catches up", || async { items(&joiner).await.len() == 50 }).await;
    assert_eq!(items(&joiner).await, items(&nodes[leading]).await);
    wait_for_async("the learner is promoted", || async {
        nodes[0].promote(NodeId(4)).await.is_ok()
    })
    .await;
    let removed = (leading + 1) % 3;
    nodes[leading].remove(NodeId(removed as u64 + 1)).await.unwrap();
    nodes[removed].shutdown().await;
    assert_eq!(joiner.propose("from the new member").await.unwrap(), 51);
    let voters = joiner.status().members.voters;
    assert_eq!(voters.len(), 3);
    assert!(voters.contains(&NodeId(4)) && !voters.contains(&NodeId(removed as u64 + 1)));

    // The installed snapshot survives a restart.
    joiner.shutdown().await;
    let joined = NodeConfig { join: true, ..config(4, &all, dir.path()) };
    let again = start(joined).await;
    assert_eq!(again.read(|list| list.items.len()).await.unwrap(), 51);
}

/// Replies with the first byte of a command, so an empty one panics.
struct FirstByte;

impl StateMachine for FirstByte {
    type Reply = u8;

    fn apply(&mut self, _: LogId, command: &Bytes) -> u8 {
        command[0]
    }
}

#[tokio::test]
async fn a_panic_ends_the_call_that_looks_and_the_node_that_applies() {
    let (dir, members) = (temp_dir(), members(1));
    let node = RaftNode::start(config(1, &members, dir.path()), || FirstByte).await.unwrap();
    let nothing: &[u8] = &[];
    assert_eq!(node.read(|_| nothing[0]).await, Err(ReadError::Panicked));
    assert_eq!(node.local(|_| nothing[0]).await, Err(ReadError::Panicked));
    assert_eq!(node.propose("x").await, Ok(b'x'));
    assert!(!node.status().stopped);
    assert_eq!(node.propose("").await, Err(WriteError::Uncertain));
    node.watch().wait_for(|status| status.stopped).await.unwrap();
    assert_eq!(node.propose("x").await, Err(WriteError::Stopped));
}

/// Counts its snapshots, of which the first two panic.
struct FailingSnapshots(u8);

impl StateMachine for FailingSnapshots {
    type Reply = ();

    fn apply(&mut self, _: LogId, _: &Bytes) {}

    fn host_names(&self, _: NodeId) -> Vec<String> {
        panic!("no names");
    }

    fn begin_snapshot(&mut self) -> bool {
        self.0 += 1;
        assert_ne!(self.0, 1);
        true
    }

    fn snapshot_chunk(&mut self, _: usize, chunk: &mut Vec<u8>) -> bool {
        assert_ne!(self.0, 2);
        chunk.push(0);
        false
    }
}

#[tokio::test]
async fn a_panic_in_a_snapshot_or_a_lookup_does_not_stop_the_node() {
    let (dir, members) = (temp_dir(), members(1));
    let node = RaftNode::start(config(1, &members, dir.path()), || FailingSnapshots(0));
    let node = node.await.unwrap();
    for succeeds in [false, false, true] {
        node.propose("x").await.unwrap();
        assert_eq!(node.snapshot().await.is_some(), succeeds);
        let expected = if succeeds { "is healthy" } else { "is unable to take snapshots" };
        let is_reported = async || node.health().condition.to_string() == expected;
        wait_for_async("the condition", is_reported).await;
    }
}

/// Adds a permit when a snapshot begins, and keeps writing chunks until the flag is set.
struct Slow(Arc<Semaphore>, Arc<AtomicBool>);

impl StateMachine for Slow {
    type Reply = ();

    fn apply(&mut self, _: LogId, _: &Bytes) {}

    fn begin_snapshot(&mut self) -> bool {
        self.0.add_permits(1);
        true
    }

    fn snapshot_chunk(&mut self, _: usize, chunk: &mut Vec<u8>) -> bool {
        chunk.push(0);
        !self.1.load(Ordering::Relaxed)
    }
}

#[tokio::test]
async fn a_snapshot_holds_what_was_answered_before_it_was_wanted() {
    let (dir, members) = (temp_dir(), members(1));
    let (begun, may_end) = (Arc::new(Semaphore::new(0)), Arc::new(AtomicBool::new(false)));
    let slow = Slow(Arc::clone(&begun), Arc::clone(&may_end));
    let make = move || Slow(Arc::clone(&slow.0), Arc::clone(&slow.1));
    let node = RaftNode::start(config(1, &members, dir.path()), make).await.unwrap();
    node.propose("x").await.unwrap();
    let request =
        |node: RaftNode<Slow>| tokio::spawn(async move { node.snapshot().await.unwrap() });
    let first = request(node.clone());
    begun.acquire().await.unwrap().forget();
    node.propose("y").await.unwrap();
    let second = request(node.clone());
    // After these two calls, the node has received the second request.
    tokio::task::yield_now().await;
    node.local(|_| ()).await.unwrap();
    may_end.store(true, Ordering::Relaxed);
    let (first, second) = (first.await.unwrap(), second.await.unwrap());
    assert_eq!(second.last.index.0, first.last.index.0 + 1);
}

#[tokio::test]
async fn who_starts_from_a_snapshot_tells_of_what_is_in_it_though_nothing_follows() {
    let (dir, members) = (temp_dir(), members(3));
    let nodes = start_all(&members, dir.path()).await;
    append(&nodes[0], 0, 5, 10).await;
    let follower = (leader(&nodes).await + 1) % 3;
    nodes[follower].read(|_| ()).await.unwrap();
    assert!(nodes[follower].snapshot().await.is_some());
    nodes[follower].shutdown().await;
    let again = start(config(follower as u64 + 1, &members, dir.path())).await;
    assert_eq!(again.local(|list| (list.items.len(), list.notified)).await.unwrap(), (5, 5));
}

/// Simulates a power failure after a received snapshot is durable, but before the log is reset.
#[tokio::test]
async fn who_was_killed_between_a_snapshot_and_its_log_goes_on_from_the_snapshot() {
    let (dir, members) = (temp_dir(), members(3));
    let mut nodes = start_all(&members, dir.path()).await;
    append(&nodes[0], 0, 20, 10).await;
    nodes[2].read(|_| ()).await.unwrap();
    nodes.pop().unwrap().shutdown().await;
    append(&nodes[0], 20, 40, 10).await;
    let taken = nodes[0].snapshot().await.unwrap();
    let theirs = dir.path().join("node-3/snapshots").join(taken.path.file_name().unwrap());
    fs::copy(&taken.path, theirs).unwrap();
    append(&nodes[0], 40, 50, 10).await;
    for _ in 0..2 {
        let third = start(config(3, &members, dir.path())).await;
        assert_eq!(third.read(|list| list.items.len()).await.unwrap(), 50);
        assert_eq!(items(&third).await, items(&nodes[0]).await);
        third.shutdown().await;
    }
}

#[tokio::test]
async fn members_with_certificates_speak_with_each_other_alone() {
    let (dir, members) = (temp_dir(), members(3));
    let ca = Authority::new();
    let tls = |name: &str| {
        let [cert, key] = ca.sign(&[name]);
        Some(Tls::new(cert.as_bytes(), key.as_bytes(), ca.pem().as_bytes(), "test").unwrap())
    };
    let mut nodes = Vec::new();
    for id in 1..=2 {
        let tls = tls(&format!("node-{id}.test"));
        let config = NodeConfig { tls, ..config(id, &members, dir.path()) };
        let mut options = NodeOptions::default();
        options.bootstrap_with_majority = true;
        nodes.push(RaftNode::start_with(config, options, List::default).await.unwrap());
    }
    // Long enough for several TLS records.
    let long = vec![b'x'; 100_000];
    assert_eq!(nodes[0].propose(long.clone()).await.unwrap(), 1);
    assert_eq!(nodes[1].propose(long).await.unwrap(), 2);
    // A node with another node's certificate, or with none, receives no entries.
    for tls in [tls("node-2.test"), None] {
        let outsider = start(NodeConfig { tls, ..config(3, &members, dir.path()) }).await;
        nodes[0].propose("secret").await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        assert_eq!((outsider.status().leader, items(&outsider).await.len()), (None, 0));
        outsider.shutdown().await;
    }
    let tls = tls("node-3.test");
    let third = start(NodeConfig { tls, ..config(3, &members, dir.path()) }).await;
    assert_eq!(third.read(|list| list.items.len()).await.unwrap(), 4);
}

#[tokio::test]
async fn leadership_is_handed_over_when_asked_and_when_the_leader_ends() {
    let (dir, members) = (temp_dir(), members(3));
    let nodes = start_all(&members, dir.path()).await;
    nodes[0].propose("x").await.unwrap();
    let first = leader(&nodes).await;
    let second = (first + 1) % 3;
    let target = nodes[second].status().node;
    assert_eq!(nodes[second].transfer(target).await, Err(TransferError::NotLeader));
    let outsider = NodeId(9);
    assert_eq!(nodes[first].transfer(outsider).await, Err(TransferError::NotAVoter(outsider)));
    // A transfer can time out on a busy machine, so it is retried. The caller's runtime needs
    // neither timers nor I/O.
    wait_for_async("the target leads", || async {
        let from = nodes[first].clone();
        let plain = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let result = tokio::task::spawn_blocking(move || plain.block_on(from.transfer(target)));
        matches!(result.await.unwrap(), Ok(()) | Err(TransferError::NotLeader))
            && nodes[second].status().leader == Some(target)
    })
    .await;
    nodes[second].shutdown().await;
    assert_eq!(nodes[first].propose("y").await.unwrap(), 2);
}

#[tokio::test]
async fn a_stopping_leader_passes_over_a_voter_that_hangs() {
    let (dir, members) = (temp_dir(), members(3));
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let config = NodeConfig { election_timeout_ticks: 100, ..config(id, &members, dir.path()) };
        nodes.push(start(config).await);
    }
    wait_for_voters(&nodes).await;
    let stopping = nodes.remove(leader(&nodes).await);
    // Of voters with equal logs, the last gets the first offer.
    let (other, hanging) = (&nodes[0], nodes[1].clone());
    let ((entered, entry), (_release, released)) = (oneshot::channel(), mpsc::channel::<()>());
    let hang = move |_: &mut List| entered.send(()).map(|()| released.recv());
    tokio::spawn(async move { hanging.local(hang).await });
    entry.await.unwrap();
    stopping.shutdown().await;
    assert_eq!(other.status().leader, Some(other.status().node));
}

/// The leader keeps running, so its match index for the wiped member is too high.
#[tokio::test]
async fn who_has_lost_its_disk_gets_everything_again() {
    let (dir, members) = (temp_dir(), members(3));
    let mut nodes = start_all(&members, dir.path()).await;
    wait_for_async("a leader", || async { nodes[0].propose("x").await.is_ok() }).await;
    let leading = leader(&nodes).await;
    let lost = (leading + 1) % 3;
    append(&nodes[leading], 0, 50, 10).await;
    nodes[lost].shutdown().await;
    fs::remove_dir_all(dir.path().join(format!("node-{}", lost + 1))).unwrap();
    nodes[lost] = start(config(lost as u64 + 1, &members, dir.path())).await;
    wait_for_async("the wiped node catches up", || async {
        nodes[lost].read(|list| list.items.len()).await.is_ok_and(|items| items == 51)
    })
    .await;
}

/// Starts a group whose nodes cannot update their identity files. Returns `None` if one started too
/// late for the first election, because it then rightly may not vote.
async fn start_without_identity_updates() -> Option<(tempfile::TempDir, Vec<RaftNode<List>>)> {
    let (dir, members) = (temp_dir(), members(3));
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let config = NodeConfig { election_timeout_ticks: 100, ..config(id, &members, dir.path()) };
        nodes.push(start(config).await);
        let spare = dir.path().join(format!("node-{id}")).join("NODE.new");
        fs::remove_file(&spare).and_then(|()| fs::create_dir(&spare)).unwrap();
    }
    wait_for_async("a leader", || async { nodes[0].propose("x").await.is_ok() }).await;
    let has_voted = |node: &RaftNode<List>| node.health().condition != Condition::CatchingUp;
    let all_voted =
        wait_for_async("every node has voted", || async { nodes.iter().all(has_voted) });
    if tokio::time::timeout(Duration::from_secs(2), all_voted).await.is_ok() {
        return Some((dir, nodes));
    }
    for node in nodes {
        node.shutdown().await;
    }
    None
}

/// The first leader may stop before any node has recorded that it has caught up.
#[tokio::test]
async fn a_new_group_outlives_its_first_leader() {
    let mut attempts = 0..20;
    let (_dir, mut nodes) = loop {
        assert!(attempts.next().is_some(), "a node never counts as an initial member");
        if let Some(group) = start_without_identity_updates().await {
            break group;
        }
    };
    let leading = leader(&nodes).await;
    nodes[leading].shutdown().await;
    nodes.remove(leading);
    wait_for_async("another leader", || async { nodes[0].propose("y").await.is_ok() }).await;
    assert!(items(&nodes[1]).await.contains(&Bytes::from("x")));
}

#[tokio::test]
async fn a_folder_or_port_of_somebody_else_is_refused() {
    let (dir, members) = (temp_dir(), members(2));
    let one = std::iter::once((NodeId(1), members[&NodeId(1)])).collect();
    let node = start(config(1, &one, dir.path())).await;
    node.propose("x").await.unwrap();
    let data = dir.path().join("node-1");
    let other = NodeConfig { data: data.clone(), ..config(2, &members, dir.path()) };
    let refused = RaftNode::start(other, List::default).await.unwrap_err();
    assert!(matches!(refused, StartError::Foreign { .. }), "{refused}");
    let unused = dir.path().join("x");
    let same = NodeConfig { data: unused.clone(), ..config(1, &one, dir.path()) };
    let refused = RaftNode::start(same.clone(), List::default).await.unwrap_err();
    assert!(matches!(refused, StartError::Bind { .. }), "{refused}");
    let wrong = NodeConfig { command_bytes_max: 5 << 20, ..same };
    let refused = RaftNode::start(wrong, List::default).await.unwrap_err();
    assert!(matches!(refused, StartError::Config(_)), "{refused}");
    assert!(!unused.exists(), "a failed start created the directory");
    node.shutdown().await;

    // A compacted log cannot be replayed without its snapshots.
    let node = start(config(1, &one, dir.path())).await;
    for _ in 0..2 {
        append(&node, 0, 10, 10).await;
        assert!(node.snapshot().await.is_some());
    }
    node.shutdown().await;
    fs::remove_dir_all(data.join("snapshots")).unwrap();
    let refused = RaftNode::start(config(1, &one, dir.path()), List::default).await;
    assert!(matches!(refused, Err(StartError::NoSnapshot { .. })), "{refused:?}");
}
