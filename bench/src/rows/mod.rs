//! Client loads as rows. `bench cluster`, `txn` and `types` are presets over them: each selects
//! rows and systems, measures them with a [`Runner`], and collects the rounds in [`Results`].
//!
//! The fixed rows are in [`table`]. `bench cluster` builds its rows from its flags.

mod keys;
mod results;
pub(crate) mod table;

use std::time::Duration;

use self::keys::KeySet;
use crate::error::BenchError;
use crate::load::{LoadArgs, Measured, OnError, Plan, Shape, Target};
use crate::peers::{Cluster, Peer};

pub(crate) use keys::{GROUPS, first_pair};
pub(crate) use results::{Metric, P50, P99, PER_CPU, RATE, Results, Sample};

/// The ports that the clients of a row connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The default target of the system.
    Default,
    /// FlareDB's leaders, as the baseline of [`Route::Forwarded`].
    Direct,
    /// The standalone port of a node that does not lead the first slot.
    Forwarded,
    /// The standalone port of the first node.
    OneNode,
    /// The standalone ports of all nodes, as behind a load balancer.
    AllNodes,
}

/// One load.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Row {
    /// `{}` stands for the shape.
    name: &'static str,
    shape: Shape,
    keys: KeySet,
    route: Route,
    /// The systems that do not run it.
    skip: &'static [Peer],
}

impl Row {
    pub(crate) const fn new(name: &'static str, shape: Shape) -> Self {
        Self { name, shape, keys: KeySet::All, route: Route::Default, skip: &[] }
    }

    const fn keys(self, keys: KeySet) -> Self {
        Self { keys, ..self }
    }

    pub(crate) const fn route(self, route: Route) -> Self {
        Self { route, ..self }
    }

    const fn skip(self, skip: &'static [Peer]) -> Self {
        Self { skip, ..self }
    }

    pub(crate) const fn clients(self, clients: usize) -> Self {
        Self { shape: Shape { clients, ..self.shape }, ..self }
    }

    pub(crate) fn unpipelined(self) -> Self {
        Self { shape: Shape { depth: 1, ..self.shape }, ..self }
    }

    pub(crate) fn shape(&self) -> Shape {
        self.shape
    }

    pub(crate) fn uses_all_nodes(&self) -> bool {
        self.route == Route::AllNodes
    }

    pub(crate) fn runs_on(&self, peer: Peer) -> bool {
        !self.skip.contains(&peer)
    }

    /// Returns its name in tables and figures.
    pub(crate) fn name(&self) -> String {
        let name = self.name.replace("{}", &self.shape.to_string());
        match self.route {
            Route::OneNode => format!("one node: {name}"),
            Route::AllNodes => format!("all nodes: {name}"),
            _ => name,
        }
    }

    fn target(&self, cluster: &Cluster) -> Target {
        let (default, standalone) = (cluster.target(), cluster.standalone_target());
        let leader = default.endpoints[0];
        let only = |endpoint| Target::spread(vec![endpoint], default.protocol);
        match self.route {
            Route::Direct if self.keys == KeySet::OneLeader => only(leader),
            Route::Default | Route::Direct => default.clone(),
            Route::Forwarded if cluster.client(0) == leader => only(standalone.endpoints[1]),
            Route::Forwarded | Route::OneNode => only(standalone.endpoints[0]),
            Route::AllNodes => standalone,
        }
    }
}

/// The settings with which a preset measures its rows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Runner {
    pub(crate) load: LoadArgs,
    pub(crate) warmup: Duration,
    pub(crate) measured: Duration,
    pub(crate) on_error: OnError,
}

impl Runner {
    /// Returns a runner that stops at the first error. Its warm-up is a quarter of `seconds`, up to
    /// one second.
    pub(crate) fn new(load: LoadArgs, seconds: u64) -> Self {
        let measured = Duration::from_secs(seconds);
        let warmup = (measured / 4).min(Duration::from_secs(1));
        Self { load, warmup, measured, on_error: OnError::Stop }
    }

    /// Returns a plan that uses all keys.
    pub(crate) fn plan(&self, shape: Shape) -> Plan {
        let plan = self.load.plan(shape, self.warmup, self.measured);
        Plan { on_error: self.on_error, ..plan }
    }

    /// Measures a row, and repeats that if a leader moves.
    pub(crate) fn measure(&self, cluster: &mut Cluster, row: &Row) -> Result<Measured, BenchError> {
        cluster.with_stable_leaders(|cluster| self.attempt(cluster, row))
    }

    /// Measures a row once.
    fn attempt(&self, cluster: &Cluster, row: &Row) -> Result<Measured, BenchError> {
        let keys = row.keys.resolve(self.load.keys, cluster.target())?;
        let plan = Plan { keys, ..self.plan(row.shape) };
        let measured = cluster.run_on(&row.target(cluster), &plan)?;
        // A standalone port sends no redirect that would reveal a new leader.
        if matches!(row.route, Route::Direct | Route::Forwarded) && measured.errors.count == 0 {
            cluster.check_leaders()?;
        }
        Ok(measured)
    }
}
