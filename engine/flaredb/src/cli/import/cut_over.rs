//! Ends an import after comparing a new snapshot of each shard with a backup of the target.
//!
//! The streams are applied exactly up to the snapshots' offsets, so both sides must be identical,
//! including keys that are about to expire. If the import pauses the source, it compares first.
//! Only if a later write may have gone wrong does it compare again during the pause.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use super::apply::{omission, open};
use super::checkpoint::Position;
use super::commands::{create, quote};
use super::compare::{Comparison, Difference};
use super::ending::{TargetClock, finish, revert, saved_keys, saved_times};
use super::error::{ImportError, Result};
use super::expiry::{postpone_entry, unexpired};
use super::follow::Follower;
use super::link::fetch_snapshot;
use super::pause::Pause;
use super::restoration::{Expiry, Postponed};
use super::state_dir::StateDir;
use super::writer::Writer;
use super::{ImportOptions, users};
use crate::cli::backup::{Destination, Filter};
use crate::rdb::{ObjectEntry, Reader};
use crate::slots::{SlotSet, slot_of};

const MIGRATING: &str = "slots are moving in the source; run it again when they have stopped";
/// A time is restored before the pause if it is this far away, plus some rounds like the last.
const HORIZON: Duration = Duration::from_secs(10);
const HORIZON_ROUNDS: u32 = 10;
/// The pause begins after this many rounds in a row that are not a tenth shorter than all others.
const STALLED_ROUNDS: u32 = 2;

/// Where to find the expiry times that are still postponed.
enum Times {
    InBackup,
    Read(Vec<Expiry>),
}

pub(super) struct CutOver<'a, 'f> {
    follower: &'a mut Follower<'f>,
    destination: &'a Destination,
    dir: &'a StateDir,
    options: &'a ImportOptions,
    shards: Vec<SlotSet>,
    /// A line for each key of the last comparison that FlareDB cannot hold.
    skipped: Vec<String>,
}

impl<'a, 'f> CutOver<'a, 'f> {
    pub(super) fn new(
        follower: &'a mut Follower<'f>,
        destination: &'a Destination,
        dir: &'a StateDir,
        options: &'a ImportOptions,
    ) -> Self {
        let shards = follower.applier().checkpoint().shards();
        Self { follower, destination, dir, options, shards, skipped: Vec::new() }
    }

    pub(super) fn run(mut self) -> Result<()> {
        self.check_slots()?;
        let source = self.follower.source();
        let prepare = |duration| Pause::prepare(&source, self.shards.clone(), duration);
        let mut pause = self.options.pause_source.map(prepare).transpose()?;
        // The second round applies the writes that arrived during a long first one.
        self.follower.catch_up().and_then(|()| self.follower.catch_up())?;
        let result = self.synchronize(pause.as_mut()).and_then(|times| {
            // The users and the expiry times get a whole pause of their own.
            pause.iter_mut().try_for_each(Pause::renew)?;
            if self.options.skip_users {
                Ok((times, None))
            } else {
                let database = self.options.database;
                Ok((times, users::copy(&source, database, self.destination, self.dir)?))
            }
        });
        let (times, skipped_users) = result.inspect_err(|error| {
            pause.iter().for_each(Pause::cancel);
            // Otherwise, or if this fails, the next run does it.
            if !matches!(error, ImportError::Timeout { .. }) {
                let _ = revert(self.follower.applier().committer(), self.destination, self.dir);
            }
        })?;
        self.skipped.iter().for_each(|line| println!("{line}"));
        match times {
            Times::InBackup => finish(self.follower.stop(), saved_times(self.dir)?)?,
            Times::Read(times) => finish(self.follower.stop(), times.into_iter().map(Ok))?,
        }
        let Ok(pause_left) = pause.as_ref().map(Pause::check).transpose() else {
            users::roll_back(self.destination, self.dir)?;
            self.dir.remove()?;
            return Err(ImportError::Unverified("the pause ran out or the source failed"));
        };
        self.dir.remove()?;
        if let Some((pause, left)) = pause.zip(pause_left) {
            println!("the cut-over took {} ms of the pause", pause.elapsed().as_millis());
            println!("the source stays paused for another {} s", left.as_secs());
        }
        let counts = [(self.skipped.len() as u64, "keys"), (skipped_users.unwrap_or(0), "users")];
        let users = if skipped_users.is_none() { "; imported no users" } else { "" };
        println!("cut-over complete; FlareDB can serve applications{}{users}", omissions(&counts));
        Ok(())
    }

    /// Succeeds if the target is equal to the source, and no client has written to that since.
    fn synchronize(&mut self, pause: Option<&mut Pause<'_>>) -> Result<Times> {
        if let Some(pause) = pause {
            if !self.options.scan {
                if let Some(times) = self.verify_then_pause(pause)? {
                    return Ok(times);
                }
                pause.cancel();
                eprintln!("keys may differ since the comparison; repeating it during the pause");
                revert(self.follower.applier().committer(), self.destination, self.dir)?;
                self.follower.catch_up().and_then(|()| self.follower.catch_up())?;
            }
            pause.begin()?;
        }
        let positions = self.verify()?;
        self.check_unchanged(&positions).map(|()| Times::InBackup)
    }

    /// Returns `None` if a write may have failed or a key may have expired after the comparison.
    fn verify_then_pause(&mut self, pause: &mut Pause<'_>) -> Result<Option<Times>> {
        let started = Instant::now();
        self.verify()?;
        if !self.skipped.is_empty() {
            // A later command may read a skipped key, and succeed with another result.
            return Ok(None);
        }
        let clock = TargetClock::read(self.destination);
        let Some(postponed) = self.restore_early(started.elapsed(), &clock)? else {
            return Ok(None);
        };
        pause.begin()?;
        let Some(postponed) = self.catch_up(postponed, &clock)? else { return Ok(None) };
        let source = self.follower.source();
        let ends: Result<Vec<_>> = self.shards.iter().map(|it| source.position(it)).collect();
        let times = match postponed.read_all(self.follower.applier().committer()) {
            Err(ImportError::Refused(why)) => {
                eprintln!("FlareDB refused {why}; reading the expiry times from a backup");
                self.destination.save(&self.dir.target_snapshot()).map(|()| Times::InBackup)?
            }
            times => Times::Read(times?),
        };
        self.check_unchanged(&ends?).map(|()| Some(times))
    }

    /// Restores distant expiry times and catches up, in rounds, until those stop getting shorter.
    fn restore_early(
        &mut self,
        comparison: Duration,
        clock: &TargetClock,
    ) -> Result<Option<Postponed>> {
        eprintln!("restoring distant expiry times before the pause");
        let horizon = |round: Duration| {
            clock.now_ms().saturating_add((HORIZON + HORIZON_ROUNDS * round).as_millis() as u64)
        };
        let mut postponed = Postponed::new(self.hides_expired_fields()?);
        let mut started = Instant::now();
        let committer = self.follower.applier().committer();
        postponed.restore_after(horizon(comparison), saved_times(self.dir)?, committer)?;
        self.dir.remove_snapshots(self.shards.len())?;
        let (mut shortest, mut stalled) = (Duration::MAX, 0);
        while let Some(tracked) = self.catch_up(postponed, clock)? {
            let (round, committer) = (started.elapsed(), self.follower.applier().committer());
            stalled = if round > shortest / 10 * 9 { stalled + 1 } else { 0 };
            if stalled == STALLED_ROUNDS {
                return Ok(Some(tracked));
            }
            (postponed, shortest, started) = (tracked, shortest.min(round), Instant::now());
            let times = match postponed.read_keys(committer) {
                Err(ImportError::Refused(_)) => continue,
                times => times?,
            };
            self.expire_in_source(&times)?;
            let committer = self.follower.applier().committer();
            postponed.restore_after(horizon(round), times.into_iter().map(Ok), committer)?;
        }
        Ok(None)
    }

    /// Makes the source delete its expired keys. Redis tolerates up to a tenth of its keys with
    /// TTLs being expired, and the pause would have to restore the times of all of them.
    fn expire_in_source(&mut self, times: &[Expiry]) -> Result<()> {
        let (source, database) =
            (self.follower.source(), self.follower.applier().filter().database());
        self.shards.iter().try_for_each(|slots| {
            let now_ms = source.now_ms(slots)?;
            let keys = Vec::from_iter(times.iter().filter_map(|time| time.expired_key(now_ms)));
            source.look_up(slots, &keys, database)
        })
    }

    /// Returns `None` unless every write has been applied, and before any key could expire.
    fn catch_up(&mut self, postponed: Postponed, clock: &TargetClock) -> Result<Option<Postponed>> {
        self.follower.applier().track(postponed);
        self.follower.catch_up()?;
        let applier = self.follower.applier();
        Ok(applier
            .take_tracked()
            .filter(|_| !applier.checkpoint().may_have_expired(clock.now_ms())))
    }

    /// Fetches new snapshots, applies the streams up to them, and returns their positions.
    fn reach_snapshots(&mut self) -> Result<Vec<Position>> {
        eprintln!("fetching snapshots to compare");
        let positions = self.fetch_snapshots()?;
        for (shard, position) in positions.iter().enumerate() {
            self.follower.applier().validate(open(&self.dir.source_snapshot(shard))?)?;
            let is_reached = self.follower.advance(shard, position)?;
            let applied = self.follower.applier().checkpoint().position(shard);
            if !is_reached || applied.map(Position::offset) != Some(position.offset()) {
                return Err(failed(
                    "the source has changed its primary or sent an old snapshot; run it again",
                ));
            }
        }
        Ok(positions)
    }

    /// Succeeds if the target is equal to the source at the returned positions.
    fn verify(&mut self) -> Result<Vec<Position>> {
        let mut positions = self.reach_snapshots()?;
        let mut differences = self.compare()?;
        let is_expected =
            self.hides_expired_fields()? && differences.values().all(Difference::is_hash_in_target);
        let may_repair = self.options.repair
            || is_expected
            || self.follower.applier().checkpoint().skipped() > 0;
        if !differences.is_empty() && may_repair {
            println!("copying {} keys from the source", differences.len());
            self.repair(&differences)?;
            if self.options.scan {
                positions = self.reach_snapshots()?;
            }
            differences = self.compare()?;
        }
        if !differences.is_empty() {
            let remedy = if self.options.scan {
                "stop the source's writes, and pass --repair to copy them"
            } else if may_repair {
                "stop other clients of FlareDB"
            } else {
                "pass --repair to copy them"
            };
            return Err(failed(&format!("{} keys differ; {remedy}", differences.len())));
        }
        let committer = self.follower.applier().committer();
        if committer.checkpoint().may_lack_keys() {
            committer.update(|checkpoint| checkpoint.set_may_lack_keys(false))?;
        }
        Ok(positions)
    }

    /// Whether the fetched snapshots come from Valkey 9 or later. Its commands pass over expired
    /// hash fields without replicating a deletion first, so the target applies them to such fields.
    fn hides_expired_fields(&self) -> Result<bool> {
        for shard in 0..self.shards.len() {
            if Reader::new(open(&self.dir.source_snapshot(shard))?)?.is_valkey() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Fails if a client has written to the source since the applied `positions`.
    fn check_unchanged(&mut self, positions: &[Position]) -> Result<()> {
        let applier = self.follower.applier();
        let (before, skipped) = (applier.client_writes(), applier.checkpoint().skipped());
        for (shard, slots) in self.shards.iter().enumerate() {
            let end = self.follower.source().position(slots)?;
            if end.id() != positions[shard].id() || !self.follower.advance(shard, &end)? {
                return Err(failed("the source has restarted or failed over; run it again"));
            }
        }
        match self.follower.applier().client_writes() - before {
            0 if self.follower.applier().checkpoint().skipped() > skipped => {
                Err(failed("a deletion was skipped after the comparison; run it again"))
            }
            0 => self.check_slots(),
            writes => Err(failed(&format!(
                "the source took {writes} writes during the comparison; stop the application or \
                 pass --pause-source"
            ))),
        }
    }

    /// A migration deletes keys from a shard, but does not add them to another in the target.
    fn check_slots(&self) -> Result<()> {
        let source = self.follower.source();
        let is_stable = !source.is_migrating()? && source.shards()? == self.shards;
        if is_stable { Ok(()) } else { Err(failed(MIGRATING)) }
    }

    fn fetch_snapshots(&self) -> Result<Vec<Position>> {
        let (source, dir) = (&*self.follower.source(), self.dir);
        thread::scope(|scope| {
            let fetch = |(shard, slots)| {
                scope.spawn(move || fetch_snapshot(source, slots, &dir.source_snapshot(shard)))
            };
            let threads = Vec::from_iter(self.shards.iter().enumerate().map(fetch));
            let results = threads.into_iter().map(|thread| thread.join());
            results.map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
        })
    }

    /// Prints the result, and returns the keys that differ.
    fn compare(&mut self) -> Result<BTreeMap<Vec<u8>, Difference>> {
        eprintln!("comparing all keys");
        let (mut comparison, filter) = (Comparison::default(), self.follower.applier().filter());
        // A scanned source does not report the keys that it expires.
        let (source, mut now_ms) = (self.follower.source(), None);
        for slots in self.shards.iter().filter(|_| self.options.scan) {
            now_ms = now_ms.max(Some(source.now_ms(slots)?));
        }
        self.destination.save(&self.dir.target_snapshot())?;
        for entry in saved_keys(self.dir)? {
            unexpired(entry?, now_ms).into_iter().for_each(|it| comparison.add_target(it));
        }
        self.skipped = for_each_source_key(self.dir, &self.shards, filter, |entry| {
            unexpired(entry, now_ms).into_iter().for_each(|it| comparison.add_source(it));
            Ok(())
        })?;
        let (differences, report) = comparison.finish(self.skipped.len() as u64);
        println!("{report}");
        Ok(differences)
    }

    fn repair(&mut self, keys: &BTreeMap<Vec<u8>, Difference>) -> Result<()> {
        let filter = self.follower.applier().filter();
        let mut writer = Writer::new(self.follower.applier().committer());
        keys.keys().try_for_each(|key| writer.add(&[b"del", key]))?;
        for_each_source_key(self.dir, &self.shards, filter, |entry| {
            let differs = keys.contains_key(&entry.key);
            if differs { create(&entry, false, |words| writer.add(words)) } else { Ok(()) }
        })?;
        writer.flush()
    }
}

/// Visits the keys of the source's snapshots, as the target should hold them. Returns a line for
/// each key that it cannot hold.
fn for_each_source_key(
    dir: &StateDir,
    shards: &[SlotSet],
    filter: Filter,
    mut visit: impl FnMut(ObjectEntry) -> Result<()>,
) -> Result<Vec<String>> {
    let mut skipped = Vec::new();
    for (shard, slots) in shards.iter().enumerate() {
        for entry in Reader::new(open(&dir.source_snapshot(shard))?)?.objects() {
            let mut entry = entry?;
            if !slots.contains(slot_of(&entry.key)) {
                let key = quote(&entry.key);
                return Err(failed(&format!(
                    "key {key} is outside its primary's slots, so {MIGRATING}"
                )));
            }
            let skip = filter.apply(&mut entry);
            skipped.extend(omission(filter, &entry, skip));
            if skip.is_none() {
                postpone_entry(&mut entry);
                visit(entry)?;
            }
        }
    }
    Ok(skipped)
}

/// Returns the end of an import's last line, which counts the things that were skipped.
pub(super) fn omissions(counts: &[(u64, &str)]) -> String {
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    Vec::from_iter(counts.map(|(count, things)| format!("; skipped {count} {things}"))).concat()
}

fn failed(why: &str) -> ImportError {
    ImportError::CutOver(why.to_owned())
}
