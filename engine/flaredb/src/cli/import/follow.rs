//! The main loop: applies the shards in turn, reports the lag, and notices when slots move.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use super::apply::{Applier, open};
use super::checkpoint::{Position, Stage};
use super::commands::BATCH_BYTES;
use super::commit::Committer;
use super::discard::Discard;
use super::error::{ImportError, Result};
use super::history::{History, Trust};
use super::link::Link;
use super::source::Source;
use super::spool::Spool;
use super::state_dir::StateDir;
use super::target::Target;
use crate::slots::SlotSet;
use crate::sync::lock;

/// The time for which a small backlog may grow, so that a transaction covers many commands.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// The interval of status lines, and of checks of the source's slots.
const STATUS_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Follower<'a> {
    applier: Applier<Target>,
    source: Arc<Source>,
    dir: &'a StateDir,
    timeout: Duration,
    /// One for each shard of the checkpoint.
    links: Vec<Link>,
    /// The time, command count and text of the last status line.
    status: (Instant, usize, String),
}

impl<'a> Follower<'a> {
    pub(super) fn new(
        applier: Applier<Target>,
        source: Arc<Source>,
        dir: &'a StateDir,
        timeout: Duration,
        histories: Vec<History>,
        resync: bool,
    ) -> Result<Self> {
        let (links, status) = (Vec::new(), (Instant::now(), 0, String::new()));
        let mut follower = Self { applier, source, dir, timeout, links, status };
        follower.start_links(histories, resync).map(|()| follower)
    }

    pub(super) fn applier(&mut self) -> &mut Applier<Target> {
        &mut self.applier
    }

    pub(super) fn source(&self) -> Arc<Source> {
        Arc::clone(&self.source)
    }

    /// Disconnects from the source, and returns the committer.
    pub(super) fn stop(&mut self) -> &mut Committer<Target> {
        self.links.iter().for_each(Link::stop);
        self.links.clear();
        self.applier.committer()
    }

    /// Follows the source until an error occurs.
    pub(super) fn follow(&mut self) -> Result<()> {
        let mut moved = None;
        loop {
            let mut is_idle = true;
            for shard in 0..self.links.len() {
                is_idle &= !self.step(shard, u64::MAX)?;
            }
            if is_idle || self.lag().0 < BATCH_BYTES as u64 / 16 {
                thread::sleep(BATCH_DELAY);
            }
            if !self.report() {
                continue;
            }
            // A resharding moves one slot after another. Snapshots are fetched when it has ended.
            match (self.moved_shards(), moved.take()) {
                (Some(shards), Some(before)) if shards == before => {
                    eprintln!("slots have moved in the source; their shards need new snapshots");
                    let discard = Discard::find(self.dir, self.stop().checkpoint(), &shards)?;
                    let histories = self.source.histories(&shards)?;
                    discard.check_copied(&histories)?;
                    discard.delete_unusable()?;
                    discard.apply_moved(&mut self.applier)?;
                    discard.delete_moved()?;
                    self.applier.committer().update(|it| it.set_shards(&shards, false))?;
                    self.start_links(histories, false)?;
                }
                (shards, _) => moved = shards,
            }
        }
    }

    /// Applies a shard's stream up to `goal`, and no further unless it is there already. Returns
    /// `false` if the source has left that history, as after a restart or failover.
    pub(super) fn advance(&mut self, shard: usize, goal: &Position) -> Result<bool> {
        let (slots, mut progressed_at) =
            (self.applier.checkpoint().slots(shard).clone(), Instant::now());
        loop {
            let applied = self.applier.checkpoint().position(shard);
            let spool = lock(self.links[shard].spool());
            let has_history = spool.end().is_some_and(|end| end.id() == goal.id());
            if has_history
                && applied.is_some_and(|at| spool.covers(at) && at.offset() >= goal.offset())
            {
                return Ok(true);
            }
            drop(spool);
            if self.step(shard, goal.offset())? {
                progressed_at = Instant::now();
            } else if self.source.position(&slots)?.id() != goal.id() {
                return Ok(false);
            } else if progressed_at.elapsed() > self.timeout && !self.source.is_scanned() {
                let why = format!("the source has not sent the stream of slots {slots}");
                return Err(ImportError::Timeout { timeout: self.timeout, why });
            } else {
                thread::sleep(progressed_at.elapsed().min(5 * BATCH_DELAY));
            }
            self.report();
        }
    }

    /// Applies everything that the source has executed before this call.
    pub(super) fn catch_up(&mut self) -> Result<()> {
        for (shard, slots) in self.applier.checkpoint().shards().iter().enumerate() {
            while !self.advance(shard, &self.source.position(slots)?)? {}
        }
        Ok(())
    }

    /// Waits until every shard has spooled a valid snapshot, and checks that they fit in memory
    /// together. Applies nothing.
    pub(super) fn await_snapshots(&mut self) -> Result<()> {
        let mut snapshots = Vec::new();
        for shard in 0..self.links.len() {
            let started = Instant::now();
            let file = loop {
                self.links[shard].check()?;
                let spool = lock(self.links[shard].spool());
                if let Some(snapshot) = spool.snapshot() {
                    break open(&spool.snapshot_path(snapshot))?;
                }
                drop(spool);
                if self.report() && self.moved_shards().is_some() {
                    let why = "slots have moved in the source".to_owned();
                    return Err(ImportError::Timeout { timeout: started.elapsed(), why });
                }
                thread::sleep(BATCH_DELAY);
            };
            snapshots.push((shard, self.applier.validate(file)?));
        }
        // While a shard is loaded, the later ones still have their old keys.
        (1..=snapshots.len())
            .rev()
            .try_for_each(|count| self.applier.check_memory(&snapshots[..count]))
    }

    /// The caller has checked, with [`Discard`], the shards that have nothing to continue from.
    /// Only the processes whose `histories` it used are trusted: a later one may be empty.
    fn start_links(&mut self, histories: Vec<History>, resync: bool) -> Result<()> {
        let (checkpoint, mut histories) = (self.applier.checkpoint(), histories.into_iter());
        for (shard, slots) in checkpoint.shards().into_iter().enumerate() {
            let stage = checkpoint.stage(shard);
            let mut spool = Spool::open(self.dir.spool(&slots))?.resume(stage)?;
            if let Some(snapshot) = spool.snapshot().filter(|_| !spool.continues(stage)) {
                // The source may since have deleted the keys for which it is refused.
                let contents = self.applier.validate(open(&spool.snapshot_path(snapshot))?);
                if contents.and_then(|it| self.applier.check_memory(&[(shard, it)])).is_err() {
                    spool.refuse();
                }
            }
            let trust = match (spool.end(), histories.next()) {
                (None, None) if *stage == Stage::Empty => Trust::Any,
                (Some(_), _) if !resync => Trust::None,
                (_, history) => history.map_or(Trust::None, History::trust),
            };
            self.links.push(Link::start(self.source(), slots, spool, trust));
        }
        Ok(())
    }

    fn step(&mut self, shard: usize, until: u64) -> Result<bool> {
        self.links[shard].check()?;
        self.applier.step(shard, self.links[shard].spool(), until)
    }

    /// Returns the source's shards if they have changed and no slot is migrating.
    fn moved_shards(&self) -> Option<Vec<SlotSet>> {
        let shards = self.source.shards().ok()?;
        (shards != self.applier.checkpoint().shards() && !self.source.is_migrating().ok()?)
            .then_some(shards)
    }

    /// Returns the lag in bytes and in time, and how many shards are connected and loaded.
    fn lag(&self) -> (u64, Duration, usize) {
        let (mut bytes, mut time, mut following) = (0, Duration::ZERO, 0);
        for (shard, link) in self.links.iter().enumerate() {
            let applied = self.applier.checkpoint().position(shard);
            let Some(lag) = applied.and_then(|at| lock(link.spool()).lag(at)) else { continue };
            (bytes, time) = (bytes + lag.0, time.max(lag.1));
            following += usize::from(link.is_streaming());
        }
        (bytes, time, following)
    }

    /// Prints a status line, if it is due and differs from the last. Returns whether it was due.
    fn report(&mut self) -> bool {
        let elapsed = self.status.0.elapsed();
        if elapsed < STATUS_INTERVAL {
            return false;
        }
        let ((bytes, time, following), commands) = (self.lag(), self.applier.commands());
        let line = format!(
            "following {following} of {} primaries: lag {bytes} bytes ({:.1} s), applied \
             {commands} commands ({:.0}/s), skipped {}",
            self.links.len(),
            time.as_secs_f64(),
            (commands - self.status.1) as f64 / elapsed.as_secs_f64(),
            self.applier.checkpoint().skipped(),
        );
        if line != self.status.2 {
            eprintln!("{line}");
        }
        self.status = (Instant::now(), commands, line);
        true
    }
}
