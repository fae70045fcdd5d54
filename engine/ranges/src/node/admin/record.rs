//! Access to the autopilot's record, and the hold that keeps the autopilot away from a call.

use autopilot::Record;
use engine::NodeId;

use super::procedures::{AdminIo, AdminProcedures, RENEW_INTERVAL};
use super::{Admin, AdminError, Result, unavailable};
use crate::bounds::{FIRST_RANGE, HOME};
use crate::placement::{self, Placement};

/// The running changes of the autopilot that must end before a call begins.
#[derive(Clone, Copy)]
pub(super) enum Await {
    /// Except the moves to nodes that are down, which may be waiting for this very call.
    AllChanges,
    SplitsAndMerges,
    /// The call itself waits for the changes that concern it.
    Nothing,
}

impl Admin {
    /// Returns the placement settings that are in force.
    pub fn placement(&self) -> Result<Placement> {
        self.retry(|| Ok(Placement::of(&self.read_record()?.1)))
    }

    /// Replaces the placement settings of the whole cluster. They outlast restarts. Changes that
    /// have begun continue, even if this turns the autopilot off.
    pub fn set_placement(&self, placement: Placement) -> Result {
        let invalid = |cause| AdminError::Refused(format!("invalid placement: {cause}"));
        placement.validate().map_err(invalid)?;
        self.change_record(|record| placement.apply_to(record))
    }

    /// Runs `work`, which changes groups, under a hold. That must not happen during a restore.
    pub(super) fn changing(&self, work: impl FnOnce() -> Result) -> Result {
        self.holding(Await::AllChanges, || {
            self.retry(|| check_not_paused(&self.read_record()?.1, "change the cluster"))?;
            work()
        })
    }
}

impl<I: AdminIo> AdminProcedures<'_, I> {
    pub(super) async fn read_record(&self) -> Result<(u64, Record)> {
        let reply = self.request(HOME, placement::read_record()).await?;
        let (version, mut record) = placement::parse_record(&reply).ok_or_else(|| {
            AdminError::Refused("cannot read the autopilot's record; upgrade this node".into())
        })?;
        if version == 0 {
            // The first writer stores the initial settings.
            self.io.config().placement.apply_to(&mut record);
        }
        Ok((version, record))
    }

    /// Stores `record` if the stored one still has this version. A hold changes the version every
    /// second, so no other request may come between the read and this write.
    pub(super) async fn write_record(&self, version: u64, record: &Record) -> Result {
        let reply = self.request(HOME, placement::write_record(version, record)).await?;
        let stored = placement::is_stored(&reply).then_some(());
        stored.ok_or_else(|| unavailable("the autopilot's record keeps changing"))
    }

    /// Applies `change` to the latest record. After a lost reply, it is applied again.
    pub(super) async fn change_record(&self, change: impl Fn(&mut Record)) -> Result {
        self.retry(async || {
            let (version, mut record) = self.read_record().await?;
            change(&mut record);
            self.write_record(version, &record).await
        })
        .await
    }

    /// Returns the highest group number that has been used.
    pub(super) fn last_number(&self, record: &Record) -> u64 {
        let known = self.view().groups().last().map_or(FIRST_RANGE, |group| group.id);
        record.last_number.max(known.number())
    }

    /// Runs `work` while the autopilot starts no change. The hold expires by itself, because other
    /// callers may share it.
    pub(super) async fn holding<T>(
        &self,
        awaited: Await,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let hold = |record: &mut Record| record.holds += 1;
        self.change_record(hold).await?;
        let timeout = self.reply_timeout();
        let renew = async |io: &I| {
            if let Err(error) = AdminProcedures::new(io, timeout).change_record(hold).await {
                tracing::debug!(%error, "failed to renew the hold on the autopilot");
            }
        };
        let work = async {
            self.await_changes(awaited).await?;
            work.await
        };
        self.io.repeat_during(RENEW_INTERVAL, renew, work).await
    }

    /// Each change that ends restarts the timeout.
    async fn await_changes(&self, awaited: Await) -> Result {
        let mut left = usize::MAX;
        while left > 0 {
            let count_fewer = async || {
                let (_, record) = self.read_record().await?;
                let targets = record.moves.values().filter_map(|change| change.add);
                let stuck = targets.filter(|node| !self.view().is_connected(NodeId(*node)));
                let running = match awaited {
                    Await::AllChanges => record.running() - stuck.count(),
                    Await::SplitsAndMerges => record.running() - record.moves.len(),
                    Await::Nothing => 0,
                };
                let stalled = || unavailable(format!("the autopilot still runs {running} changes"));
                (running < left).then_some(running).ok_or_else(stalled)
            };
            left = self.retry(count_fewer).await?;
        }
        Ok(())
    }
}

pub(super) fn check_not_paused(record: &Record, action: &str) -> Result {
    let Some(operation) = &record.paused_by else { return Ok(()) };
    Err(AdminError::Refused(format!(
        "cannot {action}: {operation} is unfinished; repeat that call, or start a new cluster"
    )))
}
