//! A seeded model of a source and a target around the real spool, applier and committer.
//!
//! The source restarts, fails over with lost writes, and trims its backlog. The target loses,
//! delays and refuses transactions, and expires keys. Imports crash, lose their spool and compete.
//! Half of the runs end with the loss of the source, and apply only their spool.
//! A second scenario loads enough keys for the workers, and cuts over while the source runs.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::sync::Mutex;

use test_support::settings::seeds;

use super::apply::Applier;
use super::checkpoint::{KEY, Position, Stage, WORKER_KEYS};
use super::commands::{Commands, read_command};
use super::commit::{Committer, Errors, Failure, Store};
use super::error::{ImportError, Result};
use super::expiry::{original, postpone};
use super::history::{History, Trust};
use super::psync::acknowledged;
use super::restoration::{Expiry, Postponed, change_times, undo};
use super::spool::Spool;
use crate::cli::backup::Filter;
use crate::rdb::{Object, ObjectEntry, Strings, Writer};
use crate::resp::Reader;
use crate::resp::number::parse_u64;
use crate::resp::reply::{Reply, put_command};
use crate::slots::SlotSet;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    IgnoredWatch,
    SeparateCheckpoint,
    TimelyExpiry,
    AnySnapshotTrusted,
    WholeStreamAcknowledged,
    SpoolNotApplied,
    WorkersNotFenced,
    WorkerNotAwaited,
    WritesNotTracked,
    EarlyExpiryIgnored,
    RestorationNotUndone,
}

/// Lists with their expiry times. A repeated, lost or reordered push changes them.
type Keys = BTreeMap<Vec<u8>, (Vec<Vec<u8>>, Option<u64>)>;
type Stored = Option<Vec<u8>>;
/// The key of a checkpoint, its watched and its next value, and the commands.
type Transaction = (&'static [u8], Stored, Stored, Commands);

fn run_command(keys: &mut Keys, words: &[&[u8]]) {
    match words {
        [b"rpush", key, elements @ ..] => {
            keys.entry(key.to_vec()).or_default().0.extend(elements.iter().map(|it| it.to_vec()));
        }
        [b"pexpireat" | b"persist", key, at @ ..] => {
            keys.entry(key.to_vec())
                .and_modify(|it| it.1 = at.first().and_then(|at| parse_u64(at)));
        }
        [b"del", key] => drop(keys.remove(*key)),
        [b"rename", key, new] => {
            let value = keys.remove(*key);
            keys.extend(value.map(|value| (new.to_vec(), value)));
        }
        [b"flushall"] => keys.clear(),
        _ => {}
    }
}

#[derive(Clone, Default)]
struct Primary {
    keys: Keys,
    stream: Vec<u8>,
}

#[derive(Default)]
struct World {
    seed: u64,
    clock: u64,
    bug: Option<Bug>,
    has_faults: bool,
    primary: Primary,
    replica: Primary,
    /// The replication ID, and the offset up to which the previous one is valid.
    id: (u64, usize),
    backlog_start: usize,
    keys: Keys,
    checkpoints: BTreeMap<Vec<u8>, Stored>,
    /// The transactions that may still arrive.
    in_flight: Vec<Transaction>,
    saw_half_a_transaction: bool,
    /// The stream of each earlier replication ID, as it was when that ID ended.
    old_streams: Vec<Vec<u8>>,
    /// Whether a snapshot has replaced writes that it lacks, without `--resync`.
    lost_writes: bool,
    /// Whether `FAILOVER` could have chosen the import.
    was_promotable: bool,
}

impl World {
    fn random(&mut self, bound: usize) -> usize {
        self.seed = crate::kv::hash(self.seed, b"next");
        self.seed as usize % bound
    }

    fn fails(&mut self, one_in: usize) -> bool {
        self.has_faults && self.random(one_in) == 0
    }

    fn write(&mut self, command: &str) {
        let words = Vec::from_iter(command.split(' ').map(str::as_bytes));
        run_command(&mut self.primary.keys, &words);
        put_command(&mut self.primary.stream, &words);
    }

    fn run_source(&mut self) {
        self.clock += 1;
        let (key, now) = (self.random(12), self.clock);
        for (key, _) in self.primary.keys.clone().iter().filter(|(_, it)| it.1 == Some(now)) {
            self.write(&format!("del {}", key.escape_ascii()));
        }
        let event = self.random(100);
        if matches!(event, 1 | 2) {
            self.old_streams.push(self.primary.stream.clone());
        }
        match event {
            0 => self.write("flushall"),
            1 => self.id = (self.id.0 + 1, self.primary.stream.len()),
            2 => {
                self.primary = self.replica.clone();
                self.primary
                    .keys
                    .clone()
                    .keys()
                    .for_each(|key| self.write(&format!("persist {}", key.escape_ascii())));
                self.id = (self.id.0 + 1, self.replica.stream.len());
                self.backlog_start = self.backlog_start.min(self.id.1);
            }
            3..6 => self.backlog_start = self.primary.stream.len(),
            6..20 => self.replica = self.primary.clone(),
            20..35 => self.write(&format!("pexpireat {key} {}", now + 10)),
            35..55 => self.write(&format!("persist {key}")),
            55..65 => {
                let commands = format!("multi,rpush x {now},rpush y {now},exec");
                commands.split(',').for_each(|command| self.write(command));
            }
            65..70 => self.write(&format!("rename {key} {}", now % 12)),
            _ => self.write(&format!("rpush {key} {now}")),
        }
    }

    fn stream_until(&self, end: &Position) -> &[u8] {
        let stream = self.old_streams.get(end.id().parse::<usize>().unwrap());
        &stream.unwrap_or(&self.primary.stream)[..end.offset() as usize]
    }

    /// Returns the keys after the complete commands and transactions up to `end`.
    fn keys_at(&self, end: &Position) -> Keys {
        let (mut reader, mut keys, mut before) =
            (Reader::new(self.stream_until(end)), Keys::new(), None);
        while let Ok(words) = read_command(&mut reader) {
            match words[0] {
                b"multi" => before = Some(keys.clone()),
                b"exec" => before = None,
                _ => run_command(&mut keys, &words),
            }
        }
        before.unwrap_or(keys)
    }

    /// Checks the link's decision on a snapshot. After a refusal, the operator passes `--resync`.
    fn check_replacement(&mut self, held: &Position, snapshot: &Position) {
        let history = History::parse(&format!(
            "master_replid:{}\nmaster_repl_offset:{}\nmaster_replid2:{}\nsecond_repl_offset:{}",
            snapshot.id(),
            snapshot.offset(),
            self.id.0.wrapping_sub(1),
            self.id.1 + 1
        ));
        let trust =
            if self.bug == Some(Bug::AnySnapshotTrusted) { Trust::Any } else { Trust::None };
        let is_accepted = history.may_replace(Some(held), snapshot, &trust);
        assert!(is_accepted || held.id() != snapshot.id());
        self.lost_writes |=
            is_accepted && !self.primary.stream.starts_with(self.stream_until(held));
    }

    /// Does the work of a link that has reconnected: fetches a snapshot or a part of the stream.
    fn replicate(&mut self, spool: &mut Spool) {
        let (id, length) = (self.id.0.to_string(), self.primary.stream.len());
        let end = Position::parse(&id, &length.to_string()).unwrap();
        let from = spool.end().map(|at| (at.id().parse::<u64>().unwrap(), at.offset() as usize));
        let is_known =
            |(id, at): &(u64, usize)| *id == self.id.0 || id + 1 == self.id.0 && *at <= self.id.1;
        if let Some((_, at)) = from.filter(is_known).filter(|(_, at)| *at >= self.backlog_start) {
            let to = if self.has_faults { at + self.random(length - at + 1) } else { length };
            spool.continue_at(end.at(at as u64)).unwrap();
            let is_whole = self.bug == Some(Bug::WholeStreamAcknowledged);
            let offset = if is_whole { to as u64 } else { acknowledged(to as u64) };
            self.was_promotable |= length > 0 && offset == end.offset();
            return spool.append(&self.primary.stream[at..to]).unwrap();
        }
        if let Some(held) = spool.end() {
            self.check_replacement(&held, &end);
        }
        let mut keys = Vec::from_iter(self.primary.keys.clone());
        keys.sort_by_cached_key(|_| self.random(100));
        let mut file = Writer::new(Vec::new(), 0).unwrap();
        for (key, (list, deadline)) in keys {
            file.list(&key, list.len() as u64, &list, deadline).unwrap();
        }
        fs::write(spool.partial_path(), file.finish().unwrap()).unwrap();
        spool.install(end, self.random(usize::MAX) as u64).unwrap();
    }

    fn stored(&self, key: &[u8]) -> Stored {
        self.checkpoints.get(key).cloned().flatten()
    }

    /// Returns the expiry times that a backup would show.
    fn times(&self) -> Vec<Result<Expiry>> {
        let times = self.keys.iter().flat_map(|(key, (_, deadline))| {
            let object = Object::List(Strings::default());
            Expiry::all_of(ObjectEntry { db: 0, key: key.clone(), deadline: *deadline, object })
        });
        times.map(Ok).collect()
    }

    fn commit(&mut self, (key, watched, next, commands): Transaction) -> bool {
        let (clock, is_timely) = (self.clock, self.bug == Some(Bug::TimelyExpiry));
        let is_live = |at| original(at).filter(|_| is_timely).unwrap_or(at) > clock;
        self.keys.retain(|_, (_, deadline)| deadline.is_none_or(is_live));
        if watched != self.stored(key) && self.bug != Some(Bug::IgnoredWatch) {
            return false;
        }
        commands.iter().for_each(|words| match words[..] {
            [_, key, ..] if !WORKER_KEYS.contains(&key) => run_command(&mut self.keys, &words),
            [b"del", _] if self.bug == Some(Bug::WorkersNotFenced) => {}
            _ => drop(self.checkpoints.insert(words[1].into(), words.get(2).map(|it| it.to_vec()))),
        });
        let is_loading =
            self.stored(KEY).is_some_and(|it| !it.escape_ascii().to_string().contains("Following"));
        if !is_loading && commands.iter().any(|words| words[0] == b"rpush") {
            self.saw_half_a_transaction |= self.keys.get(&b"x"[..]) != self.keys.get(&b"y"[..]);
        }
        if self.bug == Some(Bug::SeparateCheckpoint) && self.fails(10) {
            return false;
        }
        self.checkpoints.insert(key.into(), next);
        true
    }

    fn deliver_all(&mut self) {
        for transaction in std::mem::take(&mut self.in_flight) {
            self.commit(transaction);
        }
    }

    fn deliver_delayed(&mut self) {
        if !self.in_flight.is_empty() && self.fails(3) {
            let index = self.random(self.in_flight.len());
            let transaction = self.in_flight.swap_remove(index);
            self.commit(transaction);
        }
    }
}

/// A connection to the model's target.
struct Connection<'a> {
    world: &'a RefCell<World>,
    key: &'static [u8],
    watched: Stored,
    sent: Option<Transaction>,
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.sent.take().into_iter().for_each(|it| self.world.borrow_mut().in_flight.push(it));
    }
}

impl Store for Connection<'_> {
    fn with_key(&self, key: &'static [u8]) -> Self {
        Self { world: self.world, key, watched: None, sent: None }
    }

    fn begin(&mut self) -> Result<Stored, Failure> {
        self.world.borrow_mut().deliver_delayed();
        self.watched = self.world.borrow().stored(self.key);
        Ok(self.watched.clone())
    }

    fn send(&mut self, next: Option<&[u8]>, commands: &Commands) -> Result<(), Failure> {
        self.sent = Some((self.key, self.watched.clone(), next.map(Vec::from), commands.clone()));
        Ok(())
    }

    fn receive(&mut self) -> Result<Errors, Failure> {
        let (mut world, transaction) = (self.world.borrow_mut(), self.sent.take().unwrap());
        world.deliver_delayed();
        if transaction.3.count() > 2 && world.fails(5) {
            return Err(Failure::Refused("over a limit".into()));
        } else if world.fails(6) {
            world.in_flight.push(transaction);
            if self.key != KEY && world.bug == Some(Bug::WorkerNotAwaited) {
                return Ok(Errors::new());
            }
        } else if world.commit(transaction) && !world.fails(6) {
            return Ok(Errors::new());
        }
        Err(Failure::Transient("no reply".into()))
    }

    fn query(&mut self, commands: &Commands) -> Result<Vec<Reply>, Failure> {
        let time = |key| self.world.borrow().keys.get::<[u8]>(key)?.1;
        let times = commands.iter().map(|words| time(words[1]).map_or(-1, |at| at as i64));
        Ok(times.map(Reply::Integer).collect())
    }

    fn scan(&mut self, cursor: &[u8]) -> Result<(Vec<u8>, Vec<Vec<u8>>), Failure> {
        let (world, after) = (self.world.borrow(), cursor.strip_prefix(b">").unwrap_or_default());
        let page =
            Vec::from_iter(world.keys.keys().filter(|key| &key[..] > after).take(4).cloned());
        let next = page.last().map_or(b"0".to_vec(), |last| [b">", &last[..]].concat());
        Ok((next, [page, vec![KEY.to_vec()]].concat()))
    }

    /// A crash is an error, after which the applier is dropped.
    fn back_off(&mut self, _: u32, _: &str) -> Result<()> {
        if self.world.borrow_mut().fails(4) { Err(ImportError::NotStarted) } else { Ok(()) }
    }
}

fn start(world: &RefCell<World>) -> Result<Applier<Connection<'_>>> {
    let owner = world.borrow_mut().random(usize::MAX) as u64;
    let mut committer =
        Committer::new(Connection { world, key: KEY, watched: None, sent: None }, owner);
    committer.read()?;
    committer.claim(|checkpoint| {
        checkpoint.set_shards(&[SlotSet::all()], false);
        Ok(())
    })?;
    Ok(Applier::new(committer, Filter::without_expiry(None, 100), false))
}

/// Loads a snapshot, and restores expiry times in rounds. Both may crash. Returns whether the
/// target ends equal, or is known to need another comparison.
fn cuts_over(seed: u64, bug: Option<Bug>) -> bool {
    let mut world = World { seed, bug, ..World::default() };
    for key in 0..32 {
        world.write(&format!("rpush {key} 0"));
        world.write(&format!(
            "pexpireat {key} {}",
            if seed.is_multiple_of(2) { 3 + key } else { 999 }
        ));
    }
    let dir = tempfile::tempdir().unwrap();
    let mut spool = Spool::open(dir.path().into()).unwrap();
    world.replicate(&mut spool);
    let (world, spool) = (&RefCell::new(world), &Mutex::new(spool));
    for crashes in (0..8).rev() {
        world.borrow_mut().has_faults = crashes > 0;
        let _ = start(world).and_then(|mut applier| applier.step(0, spool, u64::MAX));
    }
    let (has, now) = (|bug| world.borrow().bug == Some(bug), || world.borrow().clock);
    let backup = || world.borrow().times();
    let catch_up = |applier: &mut Applier<_>| {
        let writes = world.borrow_mut().random(12);
        (0..writes).for_each(|_| world.borrow_mut().run_source());
        world.borrow_mut().replicate(&mut spool.lock().unwrap());
        while applier.step(0, spool, u64::MAX).unwrap() {}
    };
    let (mut applier, mut postponed) = (start(world).unwrap(), Postponed::default());
    let mut times = backup();
    for has_faults in [seed % 4 < 2, false] {
        world.borrow_mut().has_faults = has_faults;
        let result = postponed.restore_after(now() + 4, times, applier.committer());
        world.borrow_mut().has_faults = false;
        if result.is_err() || seed.is_multiple_of(8) {
            applier = start(world).unwrap();
            if !has(Bug::RestorationNotUndone) {
                assert!(!undo(backup(), now, applier.committer()).unwrap());
            }
            (0..3).for_each(|_| catch_up(&mut applier));
            times = backup();
            break;
        }
        let untracked = has(Bug::WritesNotTracked).then(|| std::mem::take(&mut postponed));
        applier.track(postponed);
        catch_up(&mut applier);
        let is_late = applier.checkpoint().may_have_expired(now()) && !has(Bug::EarlyExpiryIgnored);
        let Some(tracked) = applier.take_tracked().filter(|_| !is_late) else { return true };
        postponed = untracked.unwrap_or(tracked);
        times = postponed.read_all(applier.committer()).unwrap().into_iter().map(Ok).collect();
    }
    change_times(times, original, applier.committer()).unwrap();
    applier.committer().remove().unwrap();
    let mut world = world.borrow_mut();
    world.deliver_all();
    world.keys == world.primary.keys
}

/// Returns whether the target ends with all that was received, and no invariant was broken.
fn ends_equal(seed: u64, bug: Option<Bug>) -> bool {
    let world = RefCell::new(World { seed, bug, has_faults: true, ..World::default() });
    let dir = tempfile::tempdir().unwrap();
    let find = || Spool::open(dir.path().join("spool")).unwrap();
    let open = |stage: &Stage| Mutex::new(find().resume(stage).unwrap());
    let (mut spool, mut appliers) = (open(&Stage::Empty), Vec::new());
    for round in 0..=120 {
        world.borrow_mut().has_faults = round < 120;
        (0..3).for_each(|_| world.borrow_mut().run_source());
        if appliers.is_empty() || round == 120 || world.borrow_mut().fails(20) {
            let Ok(applier) = start(&world) else { continue };
            if world.borrow_mut().fails(5) {
                fs::remove_dir_all(dir.path().join("spool")).unwrap();
            }
            spool = open(applier.checkpoint().stage(0));
            appliers.push(applier);
        }
        world.borrow_mut().replicate(spool.get_mut().unwrap());
        appliers.retain_mut(|applier| applier.step(0, &spool, u64::MAX).is_ok());
    }
    let mut expected = world.borrow().primary.keys.clone();
    if seed % 2 == 1 {
        world.borrow_mut().has_faults = true;
        (0..20).for_each(|_| world.borrow_mut().run_source());
        world.borrow_mut().replicate(spool.get_mut().unwrap());
        world.borrow_mut().has_faults = false;
        expected = world.borrow().keys_at(&spool.get_mut().unwrap().end().unwrap());
        if bug == Some(Bug::SpoolNotApplied) {
            fs::remove_dir_all(dir.path().join("spool")).unwrap();
        }
        spool = Mutex::new(find());
        appliers.push(start(&world).unwrap());
    }
    while appliers.last_mut().unwrap().step(0, &spool, u64::MAX).unwrap() {}
    let mut world = world.borrow_mut();
    world.deliver_all();
    expected.values_mut().for_each(|(_, deadline)| *deadline = deadline.map(postpone));
    world.keys == expected
        && !(world.saw_half_a_transaction || world.lost_writes || world.was_promotable)
}

#[test]
fn the_target_ends_equal_to_the_source() {
    (0..80).for_each(|seed| assert!(ends_equal(seed, None), "seed {seed}"));
    seeds(40).for_each(|seed| assert!(cuts_over(seed, None), "cut-over, seed {seed}"));
}

#[test]
fn planted_bugs_are_found() {
    for bug in [
        Bug::IgnoredWatch,
        Bug::SeparateCheckpoint,
        Bug::TimelyExpiry,
        Bug::AnySnapshotTrusted,
        Bug::WholeStreamAcknowledged,
        Bug::SpoolNotApplied,
    ] {
        assert!((0..200).any(|seed| !ends_equal(seed, Some(bug))), "{bug:?}");
    }
    for bug in [
        Bug::WorkersNotFenced,
        Bug::WorkerNotAwaited,
        Bug::WritesNotTracked,
        Bug::EarlyExpiryIgnored,
        Bug::RestorationNotUndone,
    ] {
        assert!((0..200).any(|seed| !cuts_over(seed, Some(bug))), "{bug:?}");
    }
}
