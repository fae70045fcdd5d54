//! Starts one system behind the relay, and measures rows on it.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::report::{Counter, Figures};
use super::rows::{BULLMQ, Row};
use super::{DeployedArgs, Groups, Order, System, Table, bullmq};
use crate::error::BenchError;
use crate::load::{self, Plan};
use crate::meter;
use crate::network::Network;
use crate::peers::{Running, chainfire, etcd, flaredb, redis};
use crate::process::Scratch;

/// How long FlareDB's leaders get to spread over the nodes.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(15);

/// A running system. The fields are dropped in order, so the servers stop first.
pub(super) struct Cluster<'a> {
    args: &'a DeployedArgs,
    system: System,
    running: Running,
    network: Network,
    _scratch: Scratch,
}

impl<'a> Cluster<'a> {
    pub(super) fn start(
        args: &'a DeployedArgs,
        system: System,
        Groups(groups): Groups,
    ) -> Result<Self, BenchError> {
        let scratch = Scratch::new(&args.dir, "deployed")?;
        let (dir, network) = (scratch.path(), Network::new(args.nodes.into(), args.rtt)?);
        let running = match system {
            System::Flaredb => {
                let mut settings = vec![format!("cores = {}", args.cores)];
                settings.extend(groups.map(|groups| format!("groups = {groups}")));
                settings.extend_from_slice(&args.settings);
                flaredb::start_nodes(dir, &network, args.flaredb.clone(), &settings.join("\n"))
            }
            System::Redis => redis::start_replicated(redis::REDIS, dir, &network),
            System::Chainfire => chainfire::start(dir, &network, args.chainfire.clone()),
            System::Etcd => etcd::start(dir, &network),
        };
        let running = match running {
            // The error names a log file in the directory.
            Err(error @ BenchError::Server { .. }) => {
                std::mem::forget(scratch);
                return Err(error);
            }
            other => other?,
        };
        let cluster = Self { args, system, running, network, _scratch: scratch };
        if system == System::Flaredb {
            cluster.running.come_to_rest();
            cluster.wait_for_balance()?;
        }
        Ok(cluster)
    }

    /// Waits until, for each core, the nodes' leader counts differ by at most one.
    fn wait_for_balance(&self) -> Result<(), BenchError> {
        let deadline = Instant::now() + BALANCE_TIMEOUT;
        while Instant::now() < deadline {
            let led = self.metric("groups_led")?;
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
        let read = || Ok(self.metric("cluster_groups")?[0][0]);
        (self.system == System::Flaredb).then(read).transpose()
    }

    /// Returns a metric by node and core.
    fn metric(&self, name: &str) -> Result<Vec<Vec<u64>>, BenchError> {
        let nodes = self.network.nodes().iter();
        nodes.map(|node| series(&flaredb::metrics_at(node.http)?, name)).collect()
    }

    fn plan(&self, row: &Row) -> Plan {
        let Self { args, system, .. } = *self;
        let replicas = if system == System::Redis { usize::from(args.nodes / 2) } else { 0 };
        let order_by_key = system == System::Flaredb && args.order == Order::Key;
        let prepare = || Arc::new(row.prepare(args.clients.into(), replicas, order_by_key));
        Plan {
            prepared: system.speaks_resp().then(prepare),
            threads: args.threads,
            warmup: Duration::from_secs(args.warmup),
            measured: Duration::from_secs(args.seconds),
            ..row.plan(args.clients.into())
        }
    }

    pub(super) fn measure(&self, row: &Row) -> Result<Figures, BenchError> {
        let (target, plan) = (&self.running.target, self.plan(row));
        if !self.system.speaks_resp() && plan.workload.reads() {
            load::fill(target, &plan)?;
        }
        let names = self.args.counters.iter().filter(|_| self.system == System::Flaredb);
        let before: Vec<_> =
            names.map(|name| Ok((name, self.metric(name)?))).collect::<Result<_, BenchError>>()?;
        let mut figures = match row.table {
            Table::Rates => self.measure_rate(row, &plan)?,
            Table::Latency => {
                let (latency, errors) = load::run_serial(target, &plan, self.args.samples)?;
                Figures::new(&latency, errors)
            }
        };
        for (name, before) in before {
            figures.add_counter(Counter::between(name, &before, self.metric(name)?));
        }
        Ok(figures)
    }

    fn measure_rate(&self, row: &Row, plan: &Plan) -> Result<Figures, BenchError> {
        let marks = RefCell::new(Vec::new());
        let mark = || marks.borrow_mut().push([self.running.cpu_seconds(), meter::own_seconds()]);
        let result = if row.name == BULLMQ {
            bullmq::run(&self.running.target, plan, mark)
        } else {
            let measured = load::run(&self.running.target, plan, || {
                mark();
                self.running.cpu_seconds()
            });
            measured.map(|it| (it.ops * row.depth as u64, it.latency, it.errors))
        };
        // The requests in flight must not slow the next row down.
        self.running.come_to_rest();
        let (operations, latency, errors) = result?;
        let (marks, seconds) = (marks.into_inner(), plan.measured.as_secs_f64());
        let cpus = [0, 1].map(|at| (marks[marks.len() - 1][at] - marks[0][at]) / seconds);
        Ok(Figures::new(&latency, errors).with_rate(operations as f64 / seconds, cpus))
    }
}

/// Returns the values of a metric, whose name may omit `flaredb_` and `_total`.
pub(crate) fn series(page: &str, name: &str) -> Result<Vec<u64>, BenchError> {
    fn short(name: &str) -> &str {
        name.trim_start_matches("flaredb_").trim_end_matches("_total")
    }
    let matches = |line: &&str| line.split(['{', ' ']).next().map(short) == Some(short(name));
    let value = |line: &str| line.rsplit(' ').next()?.parse().ok();
    let values: Option<Vec<u64>> = page.lines().filter(matches).map(value).collect();
    let missing = || BenchError::Usage(format!("/metrics has no integer metric `{name}`"));
    values.filter(|values| !values.is_empty()).ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_found_by_its_short_or_full_name() {
        let page = "# TYPE flaredb_requests_total counter\nflaredb_requests_total{core=\"0\"} 7\n\
                    flaredb_requests_total{core=\"1\"} 9\nflaredb_requests_refused_total 1\n";
        assert_eq!(series(page, "requests").unwrap(), [7, 9]);
        assert_eq!(series(page, "flaredb_requests_refused_total").unwrap(), [1]);
        assert!(series(page, "request").is_err());
    }
}
