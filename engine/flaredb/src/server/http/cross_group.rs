//! The part of `/v1/state` about work across groups.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::state::Server;

/// Totals of a node since its start. Field names are JSON keys.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct CrossGroupWork {
    all_commands: u64,
    commands: u64,
    contended_commands: u64,
    transactions: u64,
    lock_waits: u64,
    lock_wait_ms: u64,
}

impl CrossGroupWork {
    pub(super) fn of(server: &Server) -> Self {
        Self {
            all_commands: server
                .all_client_counters()
                .iter()
                .map(|counters| counters.commands.read())
                .sum(),
            commands: server.counter_total(|it| &it.cross_group_commands),
            contended_commands: server.counter_total(|it| &it.contended_commands),
            transactions: server.counter_total(|it| &it.cross_group_transactions),
            lock_waits: server.counter_total(|it| &it.lock_waits),
            lock_wait_ms: server.counter_total(|it| &it.lock_wait_milliseconds),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.commands == 0 && self.transactions == 0
    }
}

impl fmt::Display for CrossGroupWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent =
            |part: u64, whole: u64| (100.0 * part as f64 / whole.max(1) as f64).min(100.0);
        write!(
            f,
            "{:.1}% of commands, {:.1}% of those contended; {:.1}% of transactions had a lock \
             conflict",
            percent(self.commands, self.all_commands),
            percent(self.contended_commands, self.commands),
            percent(self.lock_waits, self.transactions),
        )?;
        let mean = self.lock_wait_ms.checked_div(self.lock_waits);
        mean.map_or(Ok(()), |millis| write!(f, ", with a mean wait of {millis} ms"))
    }
}
