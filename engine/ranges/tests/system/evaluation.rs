//! A service is ordinary Rust, because only the leader runs it.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, SystemTime};

use engine::{AdminStep, Engine, NodeId};
use ranges::bare::FIRST_RANGE;
use ranges::{Config, Error, Failure, RequestId, Rows, Service, TestCluster};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use test_support::temp_dir;
use test_support::wait::wait_for;

/// Has a node log the commands themselves, as it does while a peer runs release 0.1.4.
pub(crate) fn run_commands_on_all_replicas(engine: &Engine) {
    engine.view().note_release(engine.view().node(), true);
}

#[derive(Default)]
struct Shared {
    calls: AtomicU64,
    fee: AtomicU64,
    loops: AtomicU64,
    may_end: AtomicBool,
}

struct Ordinary(Arc<Shared>);

#[derive(Clone, Serialize, Deserialize)]
enum Command {
    StoreMap,
    ReplyWithMap,
    Stamp,
    Deposit(u64),
    Reject,
    Loop,
    LoopLater,
    LoopAt(String),
    /// Stores this many rows of a little less than 1 MiB, each of one repeated random byte.
    Fill(u8),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Reply {
    Map(HashMap<u64, u64>),
    Stamp(RequestId, SystemTime),
    Number(u64),
    FirstBytes(Vec<u8>),
}

impl Service for Ordinary {
    type Command = Command;
    type Query = ();
    type Reply = Reply;
    type Error = ();

    fn apply(&self, key: &[u8], command: Command, rows: &mut Rows<'_>) -> Result<Reply, ()> {
        let squares = || Reply::Map((0..50).map(|number| (number, number * number)).collect());
        let old = self.read(key, (), rows)?;
        let new = match (command, old) {
            (Command::StoreMap, _) => squares(),
            (Command::ReplyWithMap, _) => return Ok(squares()),
            (Command::Stamp, _) => Reply::Stamp(RequestId::random(), SystemTime::now()),
            (Command::Deposit(amount), Reply::Number(balance)) => {
                Reply::Number(balance + amount - self.0.fee.load(SeqCst))
            }
            (Command::Deposit(_) | Command::Reject, _) => return Err(()),
            (Command::Loop, old) => {
                self.0.loops.fetch_add(1, SeqCst);
                while !self.0.may_end.load(SeqCst) {
                    thread::sleep(Duration::from_millis(10));
                }
                self.0.loops.fetch_sub(1, SeqCst);
                rows.store("", &Reply::Number(u64::MAX));
                return Ok(old);
            }
            (Command::LoopLater, old) => {
                rows.schedule("", rows.now(), &Command::Loop);
                old
            }
            (Command::LoopAt(target), old) => {
                rows.send(&target, &Command::Loop);
                rows.send(&target, &Command::Deposit(1));
                old
            }
            (Command::Fill(count), _) => {
                let bytes = Vec::from_iter((0..count).map(|_| random_byte()));
                for (row, byte) in (0..count).zip(&bytes) {
                    rows.put([row], vec![*byte; 1_040_000]);
                }
                Reply::FirstBytes(bytes)
            }
        };
        rows.store("", &new);
        Ok(new)
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<Reply, ()> {
        self.0.calls.fetch_add(1, SeqCst);
        Ok(match rows.load("").unwrap_or(Reply::Number(0)) {
            Reply::FirstBytes(_) => {
                Reply::FirstBytes(rows.scan(..).skip(1).map(|(_, value)| value[0]).collect())
            }
            other => other,
        })
    }
}

fn random_byte() -> u8 {
    std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ()) as u8
}

struct Fixture {
    cluster: TestCluster<Ordinary>,
    shared: Arc<Shared>,
    _dir: TempDir,
}

impl Fixture {
    /// Starts three nodes with one range. A repair would hide a replica that differs.
    fn new(election_timeout_ms: u64) -> Self {
        let (dir, shared) = (temp_dir(), Arc::<Shared>::default());
        let adjust = move |config: &mut Config| {
            (config.auto_repair, config.placement.enabled) = (false, false);
            config.election_timeout_ms = election_timeout_ms;
        };
        let service = Ordinary(Arc::clone(&shared));
        let cluster = TestCluster::with_config(dir.path(), 3, service, adjust).unwrap();
        Self { cluster, shared, _dir: dir }
    }

    fn write(&self, key: &str, command: Command) -> Result<Reply, Error<()>> {
        let client = self.cluster.client(1).with_timeout(Duration::from_secs(60));
        client.write(key, command).wait()
    }

    fn read(&self, key: &str) -> Reply {
        self.cluster.client(2).read(key, ()).wait().unwrap()
    }

    fn restart_each(&mut self) {
        for node in 1..=3 {
            self.cluster.stop(node);
            self.cluster.start(node).unwrap();
        }
    }

    #[track_caller]
    fn assert_equal_replicas(&self) {
        let checks = wait_for("the digests of all replicas", || {
            let checks = self.cluster.admin(1).check().ok()?;
            checks.iter().all(|range| range.digests.len() == 3).then_some(checks)
        });
        assert!(checks.iter().all(|range| range.is_ok()), "{checks:?}");
    }

    fn last_index(&self) -> u64 {
        let (client, step) = (self.cluster.engine(1).client(), AdminStep::status().on_leader());
        wait_for("a status", || client.admin_step(FIRST_RANGE, step.clone()).wait()).last.0
    }
}

#[test]
fn hash_maps_clocks_and_random_numbers_leave_the_replicas_equal() {
    let mut fixture = Fixture::new(800);
    fixture.write("reply", Command::ReplyWithMap).unwrap();
    fixture.assert_equal_replicas();
    let writes = [("map", Command::StoreMap), ("stamp", Command::Stamp)];
    let replies = writes.clone().map(|(key, command)| fixture.write(key, command).unwrap());
    fixture.assert_equal_replicas();

    // The locks of a request on two ranges hold what the leaders have computed.
    fixture.cluster.split_at("n").unwrap();
    let stamps = ["a", "z"].map(|key| (key, Command::Stamp));
    let stamps = fixture.cluster.client(3).write_many(stamps).wait().unwrap();
    fixture.restart_each();
    assert_eq!(writes.map(|(key, _)| fixture.read(key)), replies);
    assert_eq!(["a", "z"].map(|key| fixture.read(key))[..], stamps);
    fixture.assert_equal_replicas();
}

#[test]
fn a_wrong_fee_is_corrected_by_a_rolling_restart() {
    let mut fixture = Fixture::new(800);
    fixture.shared.fee.store(30, SeqCst);
    fixture.assert_equal_replicas();
    fixture.cluster.stop(3);
    assert_eq!(fixture.write("alice", Command::Deposit(100)), Ok(Reply::Number(70)));
    // Node 3 gets that deposit only once it has the new fee.
    fixture.shared.fee.store(3, SeqCst);
    fixture.cluster.start(3).unwrap();
    fixture.assert_equal_replicas();
    fixture.restart_each();
    assert_eq!(fixture.write("alice", Command::Deposit(100)), Ok(Reply::Number(167)));
    fixture.assert_equal_replicas();
}

#[test]
fn followers_run_no_commands_rejections_or_checks() {
    const ROUNDS: u64 = 50;
    let fixture = Fixture::new(2000);
    let client = fixture.cluster.client(2);
    let calls_of = |request: &dyn Fn()| {
        fixture.shared.calls.store(0, SeqCst);
        (0..ROUNDS).for_each(|_| request());
        fixture.assert_equal_replicas();
        // A change of leader may repeat one.
        fixture.shared.calls.load(SeqCst) / ROUNDS
    };
    assert_eq!(calls_of(&|| drop(fixture.write("a", Command::Deposit(1)).unwrap())), 1);
    assert_eq!(calls_of(&|| drop(fixture.write("a", Command::Reject).unwrap_err())), 1);
    let transact = || {
        let copy = client.transact(async |tx| {
            tx.read("a", ()).await?;
            tx.write("b", Command::Deposit(1));
            Ok(())
        });
        copy.wait().unwrap();
    };
    assert_eq!(calls_of(&transact), 3, "the read, its check and the command");
}

#[test]
fn a_command_that_never_ends_fails_with_its_key_and_the_range_goes_on() {
    let fixture = Fixture::new(300);
    let client = fixture.cluster.client(3).with_timeout(Duration::from_secs(60));
    let deposits = || Vec::from_iter((0..20).map(|_| client.write("bob", Command::Deposit(1))));
    let (before, endless, after) = (deposits(), client.write("alice", Command::Loop), deposits());
    let error = endless.wait().unwrap_err();
    let names_key = |text: &str| text.contains("key \"alice\" takes longer");
    assert!(matches!(&error, Error::Failed(Failure::TooLarge(text)) if names_key(text)), "{error}");
    before.into_iter().chain(after).for_each(|deposit| drop(deposit.wait().unwrap()));
    assert_eq!(fixture.read("bob"), Reply::Number(40));

    // Its repetitions take no further thread on a node.
    (0..10).for_each(|_| assert_eq!(fixture.write("alice", Command::Loop), Err(error.clone())));
    assert!(fixture.shared.loops.load(SeqCst) <= 3);

    fixture.write("timer", Command::LoopLater).unwrap();
    fixture.write("sender", Command::LoopAt("target".into())).unwrap();
    let failed = wait_for("two failed commands", || {
        client.failed_commands(..).wait().ok().filter(|failed| failed.len() == 2)
    });
    assert!(failed.iter().map(|failed| failed.key()).eq([&b"target"[..], b"timer"]));
    wait_for("the next message", || fixture.read("target") == Reply::Number(1));

    // The late results are discarded.
    fixture.shared.may_end.store(true, SeqCst);
    wait_for("the end of the loops", || fixture.shared.loops.load(SeqCst) == 0);
    assert_eq!(fixture.write("alice", Command::Deposit(1)), Ok(Reply::Number(1)));
    fixture.assert_equal_replicas();
}

#[test]
fn changes_of_16_mib_reach_all_replicas_and_outlast_restarts() {
    let mut fixture = Fixture::new(2000);
    fixture.assert_equal_replicas();
    fixture.cluster.stop(3);
    let client = fixture.cluster.client(2).with_timeout(Duration::from_secs(60));
    let large = ["a", "b"].map(|key| client.write(key, Command::Fill(16)));
    assert_eq!(fixture.write("c", Command::Deposit(1)), Ok(Reply::Number(1)));
    let replies = large.map(|write| write.wait().unwrap());
    let too_large = fixture.write("a", Command::Fill(17));
    assert!(matches!(too_large, Err(Error::Failed(Failure::TooLarge(_)))), "{too_large:?}");

    fixture.cluster.start(3).unwrap();
    fixture.assert_equal_replicas();
    fixture.restart_each();
    assert_eq!(["a", "b"].map(|key| fixture.read(key)), replies);
    fixture.assert_equal_replicas();
}

#[test]
fn writes_to_a_hot_key_share_entries() {
    const WRITES: u64 = 5000;
    let fixture = Fixture::new(2000);
    fixture.cluster.set_round_trip(Duration::from_millis(20));
    let leader = wait_for("a leader", || fixture.cluster.engine(1).view().leader(FIRST_RANGE));
    let (before, NodeId(leader)) = (fixture.last_index(), leader);
    let clients = [leader, leader % 3 + 1].map(|node| fixture.cluster.client(node));
    let write = |number: u64| clients[number as usize % 2].write("hot", Command::Deposit(1));
    let writes = Vec::from_iter((0..WRITES).map(write));
    let mut balances = Vec::from_iter(writes.into_iter().map(|write| match write.wait() {
        Ok(Reply::Number(balance)) => balance,
        other => panic!("{other:?}"),
    }));
    balances.sort_unstable();
    assert!(balances.into_iter().eq(1..=WRITES));
    let entries = fixture.last_index() - before;
    assert!(entries < WRITES / 10, "{entries} entries");
}
