//! The warnings that only one node knows. A node that has any sends them to the leader of the home
//! group every second, and `Admin::status` reads them there.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use engine::{ClientTls, NodeView, expiry_warning};

use super::supervisor::printable;
use super::{Call, Gauges, Registry};
use crate::sync::lock;

/// The leader forgets a node's warnings after this time.
const AGE_MS_MAX: u64 = 3000;
/// A node reports this many warnings, and counts the others.
const WARNINGS_MAX: usize = 16;
/// An older snapshot gets a warning. A backup or a move of a large range may take minutes.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(600);
/// A timer or a message that has waited longer gets a warning.
const OVERDUE_MS_MAX: u64 = 10_000;
/// The log's time gets a warning if it is further ahead of the clocks.
const TIME_AHEAD_MS_MAX: u64 = 10_000;

/// The warnings that a node has received as the leader of the home group.
#[derive(Debug, Default)]
pub(crate) struct ClusterWarnings(Mutex<Reports>);

#[derive(Debug, Default)]
struct Reports {
    now_ms: u64,
    /// Each node's warnings, with the time of their arrival.
    by_node: BTreeMap<u64, (u64, Vec<String>)>,
}

impl ClusterWarnings {
    pub(crate) fn advance(&self, now_ms: u64) {
        let mut reports = lock(&self.0);
        reports.now_ms = now_ms;
        reports.by_node.retain(|_, (at_ms, _)| now_ms <= *at_ms + AGE_MS_MAX);
    }

    pub(crate) fn post(&self, node: u64, warnings: Vec<String>) {
        let reports = &mut *lock(&self.0);
        reports.by_node.insert(node, (reports.now_ms, warnings));
    }

    /// Returns the warnings of each node.
    pub(crate) fn read(&self) -> BTreeMap<u64, Vec<String>> {
        lock(&self.0).by_node.iter().map(|(node, (_, it))| (*node, it.clone())).collect()
    }
}

/// The protection of the port for remote clients, which the engine does not know.
#[derive(Debug)]
pub(crate) struct ClientPort {
    /// Its address, if it admits anyone.
    pub(crate) open_at: Option<SocketAddr>,
    pub(crate) tls: Option<ClientTls>,
}

impl ClientPort {
    pub(crate) fn certificate_expiry(&self) -> Option<SystemTime> {
        self.tls.as_ref()?.expires_at()
    }

    fn warnings(&self) -> impl Iterator<Item = String> {
        let open = self.open_at.map(|address| {
            format!(
                "`insecure_clients` is set, so anyone who reaches {address} can read and change \
                 all data; use tokens, and remove that setting"
            )
        });
        open.into_iter()
            .chain(self.certificate_expiry().and_then(|it| expiry_warning("client", it)))
    }
}

/// Returns the warnings of this node.
pub(crate) fn local_warnings(registry: &Registry, view: &NodeView) -> Vec<String> {
    let node = view.node().0;
    let (mut warnings, mut oldest, mut has_slow_call) = (Vec::new(), None, false);
    for (group, gauges) in registry.gauges() {
        let (range, activity) = (group.number(), gauges.activity());
        oldest = oldest.max(activity.oldest_snapshot().map(|age| (age, range)));
        warnings.extend(outbox_warnings(range, &gauges).into_iter().flatten());
        let is_slow = |call: &Call| call.started.elapsed() >= registry.supervisor().call_limit();
        if let Some(call) = activity.longest_call().filter(is_slow) {
            warnings.push(format!(
                "range {range}: a command or query for key \"{}\" has run on node {node} for {} s; \
                 if it never ends, correct the service and restart the node",
                printable(&call.key),
                call.started.elapsed().as_secs()
            ));
            has_slow_call = true;
        }
    }
    if let Some((age, range)) = oldest.filter(|(age, _)| has_slow_call || *age > SNAPSHOT_AGE_MAX) {
        let warning = format!(
            "node {node}: the oldest snapshot, of range {range}, is {} s old, and keeps the files \
             of that time on disk",
            age.as_secs()
        );
        warnings.insert(0, warning);
    }
    warnings.splice(0..0, time_warning(registry, view));
    let of_client_port = registry.client_port().into_iter().flat_map(ClientPort::warnings);
    let of_ports = view.security_warnings().into_iter().chain(of_client_port);
    warnings.splice(0..0, of_ports.map(|warning| format!("node {node}: {warning}")));
    warnings.splice(0..0, registry.incidents().warnings(node));
    if warnings.len() > WARNINGS_MAX {
        let others = warnings.drain(WARNINGS_MAX..).count();
        warnings
            .push(format!("node {node} has {others} more warnings; see its metrics and its log"));
    }
    warnings
}

/// Returns one warning for all ranges that this node leads.
fn time_warning(registry: &Registry, view: &NodeView) -> Option<String> {
    let led = registry.gauges().into_iter().filter(|it| view.leader(it.0) == Some(view.node()));
    let ahead = led.map(|(group, gauges)| (gauges.time_ahead_ms(), group.number()));
    let (ahead_ms, range) = ahead.max().filter(|(ms, _)| *ms > TIME_AHEAD_MS_MAX)?;
    Some(format!(
        "range {range}: the log's time is {} s ahead of the clocks, so new timers are that late, \
         maybe also in other ranges; check NTP, and then call `Admin::repair_time` or run `admin \
         repair-time`",
        ahead_ms / 1000
    ))
}

/// Only the leader of a range has them.
fn outbox_warnings(range: u64, gauges: &Gauges) -> [Option<String>; 2] {
    let backlog = gauges.agenda().with(|_| ()).map(|()| gauges.backlog()).unwrap_or_default();
    let (seconds, failed) = (backlog.overdue_ms / 1000, backlog.failed_commands);
    [
        (backlog.overdue_ms > OVERDUE_MS_MAX).then(|| {
            format!(
                "range {range}: a timer or a message is {seconds} s overdue; its key may be down, \
                 locked or overloaded"
            )
        }),
        (failed > 0).then(|| {
            format!(
                "range {range}: {failed} commands of timers or messages have failed; see \
                 `Client::failed_commands`"
            )
        }),
    ]
}
