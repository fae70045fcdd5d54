//! The parts of `bench txn` that are presets over the table of rows: their systems and goals.

use std::time::Duration;

use super::{Txn, start_flaredb};
use crate::error::BenchError;
use crate::load::{OnError, Op, Plan, Shape, Workload, call, key};
use crate::peers::{Cluster, Peer, Setup};
use crate::report::{Bound, OURS, Role, Who, distinct};
use crate::rounds::{rotated, schedule};
use crate::rows::table::{BATCHES, FORWARDING, MSET, SERIAL_MSET, SERIAL_SET, TRANSACTIONS};
use crate::rows::{GROUPS, Metric, P50, P99, RATE, Route, Row, first_pair};
use crate::wait::poll;

const DIRECT: Who<'static> = (Role::Limit, "direct");
/// The share of Redis's rate that each row of the batches part must reach.
const REDIS_SHARE: f64 = 0.15;
const READY_TIMEOUT: Duration = Duration::from_secs(5);

impl Txn<'_> {
    /// Atomic operations on two keys, on FlareDB, etcd and Redis.
    pub(super) fn transactions(&mut self) {
        for (_, &peer) in schedule(&[Peer::Flaredb, Peer::Etcd, Peer::Redis], self.args.rounds) {
            let setup = self.args.server.processes(peer, GROUPS);
            let cluster =
                if peer.is_flaredb() { self.start_filled(setup) } else { self.start_warm(setup) };
            self.measure_rows("transactions", peer, cluster, &TRANSACTIONS);
        }
        for row in TRANSACTIONS {
            let [rate, p50, _] = self.publish(&row.name(), [RATE, P50, P99]);
            if row == MSET {
                self.note_ratio(&rate, Peer::Etcd.name());
                self.note_ratio(&rate, Peer::Redis.name());
                self.report.judge(&rate, Bound::Ratio(2.0, Peer::Etcd.name()));
            } else if row == SERIAL_MSET {
                self.add_baseline(&p50, "SET", SERIAL_SET, P50);
                self.note_ratio(&p50, "SET");
                self.report.judge(&p50, Bound::Ratio(4.0, "SET"));
            }
        }
    }

    /// Single-key commands through a standalone port, against the same commands sent to the leader.
    pub(super) fn forwarding(&mut self) {
        for round in 1..=self.args.rounds {
            let cluster = self.start_filled(self.standalone_setup(Peer::Flaredb));
            let Some(mut cluster) = self.report.check("forwarding", cluster) else { break };
            let routes = [(OURS, Route::Forwarded), (DIRECT, Route::Direct)];
            for row in FORWARDING {
                for &(who, route) in rotated(&routes, round) {
                    self.measure(&mut cluster, &row.route(route), who);
                }
            }
        }
        for row in FORWARDING {
            let [rate, _] = self.publish(&row.name(), [RATE, P50]);
            self.note_ratio(&rate, DIRECT.1);
            if row.shape().depth == 1 {
                self.report.judge(&rate, Bound::Ratio(0.6, DIRECT.1));
            }
        }
    }

    /// Pipelines and contended keys on the standalone port, against one Redis.
    pub(super) fn batches(&mut self) {
        let comparisons = BATCHES.into_iter().filter_map(comparison);
        let extra = comparisons.flat_map(|(row, baseline, _)| [row, baseline]);
        let flaredb_rows = distinct(BATCHES.into_iter().chain(extra));
        for (_, &peer) in schedule(&[Peer::Flaredb, Peer::Redis], self.args.rounds) {
            let cluster = self.start_filled(self.standalone_setup(peer));
            let rows = if peer.is_flaredb() { &flaredb_rows[..] } else { &BATCHES };
            self.measure_rows("batches", peer, cluster, rows);
        }
        for row in flaredb_rows {
            self.publish(&row.name(), [RATE, P50]);
        }
        for row in BATCHES {
            self.note_ratio(&row.name(), Peer::Redis.name());
            if !row.uses_all_nodes() {
                self.report.judge(&row.name(), Bound::Ratio(REDIS_SHARE, Peer::Redis.name()));
            }
            if let Some((row, baseline, name)) = comparison(row) {
                self.add_baseline(&row.name(), name, baseline, RATE);
                self.report.judge(&row.name(), Bound::Ratio(1.0, name));
            }
        }
    }

    fn standalone_setup(&self, peer: Peer) -> Setup {
        Setup { has_standalone: true, ..self.args.server.processes(peer, GROUPS) }
    }

    /// Starts a system and writes every key, so that reads find a value.
    fn start_filled(&self, setup: Setup) -> Result<Cluster, BenchError> {
        let start = if setup.peer.is_flaredb() { start_flaredb } else { Cluster::start };
        let mut cluster = start(setup)?;
        cluster.fill(&self.first_load())?;
        cluster.wait_for_idle_disk();
        Ok(cluster)
    }

    /// Starts a system and warms it up: a new etcd can stall for a second under its first load.
    fn start_warm(&self, setup: Setup) -> Result<Cluster, BenchError> {
        let cluster = Cluster::start(setup)?;
        cluster.run(&self.first_load())?;
        cluster.wait_for_idle_disk();
        Ok(cluster)
    }

    fn first_load(&self) -> Plan {
        let shape = Shape::closed_loop(Workload::Set, 50, 1);
        Plan { on_error: OnError::Stop, ..self.runner.plan(shape) }
    }

    /// Measures rows that may span groups, or reports why the cluster did not start.
    fn measure_rows(
        &mut self,
        part: &str,
        peer: Peer,
        cluster: Result<Cluster, BenchError>,
        rows: &[Row],
    ) {
        let cluster = cluster.and_then(wait_for_transactions);
        if let Some(mut cluster) = self.report.check(&format!("{part}, {}", peer.name()), cluster) {
            for row in rows.iter().filter(|row| row.runs_on(peer)) {
                self.measure(&mut cluster, row, peer.who());
            }
        }
    }

    fn measure(&mut self, cluster: &mut Cluster, row: &Row, who: Who<'static>) {
        self.results.record(&row.name(), who, self.runner.measure(cluster, row));
    }

    /// Adds FlareDB's result in another row to the figure `what`, as the baseline `name`.
    fn add_baseline(&mut self, what: &str, name: &str, row: Row, metric: Metric) {
        let rounds = self.results.rounds(&row.name(), OURS.1, metric);
        self.report.add(what, (Role::Limit, name), metric.unit(), rounds);
    }
}

/// Returns a variant of a row, a baseline that must not be faster on FlareDB, and the baseline's
/// name. Neither pipelining nor contention may lower the rate.
fn comparison(row: Row) -> Option<(Row, Row, &'static str)> {
    if row.shape().depth > 1 {
        return Some((row, row.unpipelined(), "no pipeline"));
    }
    let is_contended = matches!(row.shape().workload, Workload::Only(Op::SetPair | Op::Script));
    is_contended.then_some((row.clients(8), row.clients(1).route(Route::OneNode), "one client"))
}

/// Waits until every FlareDB node serves a command on two groups. New nodes refuse it until they
/// know each other's version.
fn wait_for_transactions(cluster: Cluster) -> Result<Cluster, BenchError> {
    if cluster.peer().is_flaredb() {
        let [first, second] = first_pair(0).map(key);
        let line = format!("MGET {} {}", first.escape_ascii(), second.escape_ascii());
        for &node in &cluster.target().endpoints {
            let is_served = || Ok(call(node, &line).is_ok());
            poll("an MGET of two groups", Duration::from_millis(50), READY_TIMEOUT, is_served)?;
        }
    }
    Ok(cluster)
}
