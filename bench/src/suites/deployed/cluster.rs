//! Starts one system behind the relay, and measures rows on it.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::report::Figures;
use super::rows::{BULLMQ, Row};
use super::{CORES, DeployedArgs, Order, RTT, System, bullmq};
use crate::error::BenchError;
use crate::load::{self, Measured, Plan};
use crate::meter;
use crate::network::Link;
use crate::peers::{Cluster, FlaredbMode, Peer, Setup};

const CLIENTS: usize = 48;
const WARMUP: Duration = Duration::from_secs(1);
/// How long FlareDB's leaders get to spread over the nodes.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(15);

/// A running system.
pub(super) struct Deployment<'a> {
    args: &'a DeployedArgs,
    system: System,
    cluster: Cluster,
}

impl<'a> Deployment<'a> {
    pub(super) fn start(
        args: &'a DeployedArgs,
        system: System,
        groups: Option<usize>,
    ) -> Result<Self, BenchError> {
        let peer = match system {
            System::Flaredb | System::FlaredbLeases => Peer::Flaredb,
            System::Redis => Peer::RedisWaitaof,
            System::Chainfire => Peer::Chainfire,
            System::Etcd => Peer::Etcd,
        };
        let groups = groups.map(|groups| format!("groups = {groups}")).unwrap_or_default();
        let leases = if system == System::FlaredbLeases { "read_leases = true" } else { "" };
        let setup = Setup {
            flaredb: FlaredbMode::Processes(format!("cores = {CORES}\n{groups}\n{leases}")),
            link: Some(Link::new(RTT)),
            has_standalone: true,
            has_metrics: true,
            ..args.server.setup(peer)
        };
        let deployment = Self { args, system, cluster: Cluster::start(setup)? };
        if system.is_flaredb() {
            deployment.cluster.wait_for_idle_disk();
            deployment.wait_for_balance()?;
        }
        Ok(deployment)
    }

    /// Waits until, for each core, the nodes' leader counts differ by at most one.
    fn wait_for_balance(&self) -> Result<(), BenchError> {
        let deadline = Instant::now() + BALANCE_TIMEOUT;
        while Instant::now() < deadline {
            let led = self.cluster.metric("groups_led")?;
            let is_near = |a: &[u64], b: &[u64]| a.iter().zip(b).all(|(a, b)| a.abs_diff(*b) <= 1);
            if led.iter().all(|a| led.iter().all(|b| is_near(a, b))) {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        println!("the leaders are not balanced; measuring anyway");
        Ok(())
    }

    /// Returns the number of groups that a FlareDB cluster reports.
    pub(super) fn groups(&self) -> Result<Option<u64>, BenchError> {
        let read = || Ok(self.cluster.metric("cluster_groups")?[0][0]);
        self.system.is_flaredb().then(read).transpose()
    }

    fn plan(&self, row: &Row) -> Plan {
        let Self { args, system, .. } = *self;
        // The primary and one replica are a majority.
        let replicas = usize::from(system == System::Redis);
        let order_by_key = system.is_flaredb() && args.order == Order::Key;
        let prepare = || Arc::new(row.prepare(CLIENTS, replicas, order_by_key));
        Plan {
            prepared: system.speaks_resp().then(prepare),
            threads: args.threads,
            warmup: WARMUP,
            measured: Duration::from_secs(args.seconds),
            ..row.plan(CLIENTS)
        }
    }

    pub(super) fn measure(&self, row: &Row) -> Result<Figures, BenchError> {
        let (target, plan) = (&self.cluster.standalone_target(), self.plan(row));
        if !self.system.speaks_resp() && plan.shape.workload.reads() {
            load::fill(target, &plan)?;
        }
        if let Some(fill) = row.fill_plan() {
            load::fill(target, &fill)?;
        }
        self.measure_rate(row, &plan)
    }

    fn measure_rate(&self, row: &Row, plan: &Plan) -> Result<Figures, BenchError> {
        let marks = RefCell::new(Vec::new());
        let mark = || marks.borrow_mut().push([self.cluster.cpu_seconds(), meter::own_seconds()]);
        let result = if row.name == BULLMQ {
            bullmq::run(&self.cluster.standalone_target(), plan, mark)
        } else {
            let measured = load::run(&self.cluster.standalone_target(), plan, || {
                mark();
                self.cluster.cpu_seconds()
            });
            let measured = measured.or_else(keep_lower_bound);
            measured.map(|it| (it.ops * row.depth as u64, it.latency, it.errors))
        };
        // The requests in flight must not slow the next row down.
        self.cluster.wait_for_idle_disk();
        let (operations, latency, errors) = result?;
        let (marks, seconds) = (marks.into_inner(), plan.measured.as_secs_f64());
        let cpus = [0, 1].map(|at| (marks[marks.len() - 1][at] - marks[0][at]) / seconds);
        Ok(Figures::new(operations as f64 / seconds, cpus, &latency, errors))
    }
}

/// Keeps the figures of a row that saturated the load generator, and counts that as its error.
fn keep_lower_bound(error: BenchError) -> Result<Measured, BenchError> {
    let description = error.to_string();
    let BenchError::ClientBound { mut measured, .. } = error else { return Err(error) };
    measured.errors.record(description);
    Ok(*measured)
}
