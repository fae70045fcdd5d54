//! Many groups in one database, which stages its writes and counts its commits and syncs.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use engine::{ApplyBatch, DiskStateMachine, DiskStore, Index, MachineResult, SnapshotChunks};

use super::faults::{fault, wait_until_stopped};
use super::*;

/// The applied index and the count of each group.
type Rows = BTreeMap<GroupId, (Index, u64)>;

#[derive(Default)]
struct State {
    rows: Rows,
    durable: Rows,
    commits: u64,
    syncs: u64,
    is_failing: bool,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<State>>);

struct Staging {
    database: Shared,
    group: GroupId,
    staged: Option<(Index, u64)>,
}

impl Shared {
    fn with<T>(&self, act: impl FnOnce(&mut State) -> T) -> T {
        act(&mut self.0.lock().unwrap())
    }

    fn total(&self) -> u64 {
        self.with(|state| state.rows.values().map(|row| row.1).sum())
    }
}

impl Staging {
    fn row(&self) -> (Index, u64) {
        assert_eq!(self.staged, None, "a commit precedes the next call");
        self.database.with(|state| state.rows.get(&self.group).copied().unwrap_or_default())
    }
}

impl DiskStore for Shared {
    type Machine = Staging;

    fn open(&self, group: GroupId, _: &Path) -> MachineResult<Staging> {
        Ok(Staging { database: self.clone(), group, staged: None })
    }

    fn destroy(&self, group: GroupId) -> MachineResult {
        self.with(|state| (state.rows.remove(&group), state.durable.remove(&group)));
        Ok(())
    }

    fn shares_database(&self) -> bool {
        true
    }

    fn commit_applied(&self, machines: &mut [&mut Staging]) -> MachineResult {
        self.with(|state| {
            if state.is_failing {
                return Err("commit error".into());
            }
            state.commits += 1;
            state.rows.extend(machines.iter_mut().map(|it| (it.group, it.staged.take().unwrap())));
            Ok(())
        })
    }
}

impl DiskStateMachine for Staging {
    fn applied_index(&self) -> Index {
        self.row().0
    }

    fn apply(&mut self, batch: &mut ApplyBatch<'_>) -> MachineResult {
        let mut row = self.row();
        while let Some((id, command, _)) = batch.next_entry() {
            assert_ne!(command, "panic");
            row = (id.index, row.1 + 1);
        }
        self.staged = Some(row);
        Ok(())
    }

    fn read(&mut self, _: &[u8], reply: &mut Vec<u8>) -> MachineResult {
        reply.extend(self.row().1.to_le_bytes());
        Ok(())
    }

    fn sync(&mut self) -> MachineResult {
        self.database.with(|it| (it.durable, it.syncs) = (it.rows.clone(), it.syncs + 1));
        Ok(())
    }

    fn snapshot(&mut self) -> MachineResult<SnapshotChunks> {
        let (applied, count) = self.row();
        Ok(Box::new(std::iter::once(Ok(postcard::to_stdvec(&(applied.0, count))?))))
    }

    fn restore(&mut self, chunk: &[u8]) -> MachineResult {
        let (applied, count) = postcard::from_bytes(chunk)?;
        self.database.with(|state| state.rows.insert(self.group, (Index(applied), count)));
        Ok(())
    }
}

/// The databases are indexed by node.
fn start() -> (Cluster, [Shared; 4]) {
    let databases = <[Shared; 4]>::default();
    let shared = databases.clone();
    let cluster = Cluster::new(move |node, builder| {
        builder.disk_state_machine(shared[node as usize].clone()).balance_leaders(false)
    });
    (cluster, databases)
}

#[test]
fn a_thousand_groups_share_their_commits_and_syncs() {
    const WRITES: u64 = 8000;
    let (dir, database) = (temp_dir(), Shared::default());
    let builder = Engine::builder(EngineConfig { shards: 1, ..single(dir.path(), 1000) });
    let engine = builder.disk_state_machine(database.clone()).start().unwrap();
    assert!(engine.wait_for_leaders(TIMEOUT));
    assert_eq!(database.with(|state| state.syncs), 0);
    let (client, mut writes) = (engine.client(), VecDeque::new());
    for number in 0..WRITES {
        writes.push_back(client.write(GroupId(1 + number % 1000), ""));
        if writes.len() == 800 {
            writes.pop_front().unwrap().wait().unwrap();
        }
    }
    assert!(writes.into_iter().all(|write| write.wait().is_ok()));
    let (commits, syncs) = database.with(|state| (state.commits, state.syncs));
    assert!(20 * commits <= WRITES, "{commits} commits");
    engine.shutdown();
    assert!(database.with(|state| state.syncs <= syncs + 1 && state.durable == state.rows));
    assert_eq!(database.total(), WRITES);
}

#[test]
fn checkpoints_and_restores_survive_the_loss_of_unsynced_commits() {
    let (mut cluster, databases) = start();
    cluster.stop(3);
    let client = cluster.client(1);
    for count in 1..=80u64 {
        let pipeline = |group| (client.write(group, vec![0; 40_000]), client.read(group, ""));
        for (write, read) in [GROUP, NEIGHBOUR].map(pipeline) {
            assert_eq!(write.wait().and(read.wait()).unwrap()[..], count.to_le_bytes());
        }
    }
    cluster.start(3);
    wait_for("the restores", || databases[3].total() == 160);
    (1..=3).for_each(|node| cluster.nodes.kill(NodeId(node)));
    // Each node starts alone, so that no peer can repair it.
    for node in 1..=3 {
        databases[node as usize].with(|state| state.rows = state.durable.clone());
        cluster.start(node);
        assert_eq!(cluster.engine(node).metrics().total("groups_faulted"), Some(0));
        cluster.nodes.kill(NodeId(node));
    }
    cluster.restart_all();
    wait_for("the replay", || databases[1..].iter().all(|database| database.total() == 160));
}

#[test]
fn a_failed_apply_stops_its_group_and_a_failed_commit_acknowledges_nothing() {
    let (cluster, databases) = start();
    cluster.make_leader(1, GROUP);
    let client = cluster.client(1);
    let writes = [client.write(NEIGHBOUR, "panic"), client.write(GROUP, "")];
    assert_eq!(writes.map(|write| write.wait().is_ok()), [false, true]);
    databases[1].with(|state| state.is_failing = true);
    assert!(client.write(GROUP, "").wait().is_err());
    wait_until_stopped(&client, 1, GROUP);
    assert_eq!(fault(&cluster, 1).unwrap(), "its state machine failed: commit error");
    assert_eq!(wait_for("the read", || client.read(GROUP, "").wait())[0], 2);
}
