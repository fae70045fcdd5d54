//! The state that the connections of one node share.

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use engine::{NodeSpec, NodeView};

use super::Clocks;
use super::admission::Classify;
use crate::bounds::KeyRange;
use crate::client::inbox::Reply;
use crate::client::{Client, Encoded, Role};
use crate::codec::Encoding;
use crate::registry::Registry;
use crate::remote::access::{Denial, Origin, admit};
use crate::remote::messages::{Cluster, Member, NAMED_VERSION, Routes, Status, VERSION};
use crate::router::millis;
use crate::service::{Service, convert_failed};
use crate::sync::lock;
use crate::wire::Failed;

/// Collecting the routes visits every range, so all connections share the result for this long.
const ROUTES_AGE_MS_MAX: u64 = 250;

type Submit = dyn Fn(Encoded, Duration) -> oneshot::AsyncReceiver<Reply> + Send + Sync;
type Locate = dyn Fn(&NodeSpec) -> Option<Member> + Send + Sync;

/// A node's routers, tokens and routes, for its remote clients.
pub struct Gateway {
    submit: Box<Submit>,
    service: &'static str,
    classify: Classify,
    convert_failed: fn(&mut Failed, Encoding) -> bool,
    registry: Arc<Registry>,
    retention_ms: u64,
    tokens: Vec<(String, Role)>,
    locate: Box<Locate>,
    /// With the time at which they were collected. Equal routes keep their allocation.
    routes: Mutex<Option<(u64, Arc<Routes>)>>,
}

impl Gateway {
    /// Without `tokens`, it admits local clients. `locate` tells where a node accepts clients.
    pub fn new<S: Service>(
        client: Client<S>,
        registry: Arc<Registry>,
        retention: Duration,
        tokens: Vec<(String, Role)>,
        locate: impl Fn(&NodeSpec) -> Option<Member> + Send + Sync + 'static,
    ) -> Self {
        Self {
            submit: Box::new(move |operation, timeout| client.push(operation, timeout)),
            service: S::name(),
            classify: Client::<S>::classify,
            convert_failed: convert_failed::<S>,
            registry,
            retention_ms: millis(retention),
            tokens,
            locate: Box::new(locate),
            routes: Mutex::default(),
        }
    }

    pub(super) fn submit(
        &self,
        operation: Encoded,
        timeout: Duration,
    ) -> oneshot::AsyncReceiver<Reply> {
        (self.submit)(operation, timeout)
    }

    pub(super) fn classify(&self) -> Classify {
        self.classify
    }

    pub(super) fn admit(&self, token: &str, origin: Origin) -> Result<Role, Denial> {
        admit(&self.tokens, token.as_bytes(), origin)
    }

    /// Refuses the client of another service. One of release 0.1.4 names none.
    pub(super) fn check_service(&self, name: Option<&str>, client: IpAddr) -> Result<(), String> {
        let own = self.service;
        match name {
            Some(name) if name != own => Err(format!(
                "the node runs the service {own:?}, and the client is for {name:?}; connect to \
                 another cluster, or give both the same `Service::name`"
            )),
            Some(_) => Ok(()),
            None => {
                tracing::warn!(
                    %client,
                    "a client of release 0.1.4 has connected; upgrade it before a type changes"
                );
                Ok(())
            }
        }
    }

    /// Converts a failed command for a client of release 0.1.4.
    pub(super) fn remove_names(&self, failed: &mut Failed) {
        (self.convert_failed)(failed, Encoding::POSITIONAL);
    }

    pub(super) fn status(&self, view: &NodeView, Clocks { now_ms, unix_ms }: Clocks) -> Status {
        Status {
            version: if view.has_old_peers() { NAMED_VERSION - 1 } else { VERSION },
            node: view.node().0,
            cluster: Cluster { id: view.cluster_id(), uuid: view.cluster_uuid() },
            unix_ms: self.registry.agreement().time(now_ms, unix_ms).unwrap_or(unix_ms),
            retention_ms: self.retention_ms,
            is_isolated: 2 * view.disconnected_count() >= view.node_count(),
            routes: Some(self.routes(view, now_ms)),
        }
    }

    fn routes(&self, view: &NodeView, now_ms: u64) -> Arc<Routes> {
        let cached = &mut *lock(&self.routes);
        match cached {
            Some((at_ms, routes)) if now_ms < *at_ms + ROUTES_AGE_MS_MAX => Arc::clone(routes),
            _ => {
                let current = self.collect_routes(view);
                let unchanged = cached.take().map(|it| it.1).filter(|old| **old == current);
                let routes = unchanged.unwrap_or_else(|| Arc::new(current));
                Arc::clone(&cached.insert((now_ms, routes)).1)
            }
        }
    }

    fn collect_routes(&self, view: &NodeView) -> Routes {
        let mut ranges = self.registry.ranges();
        ranges.retain(|(group, _)| view.leader(*group) == Some(view.node()));
        let bounds = ranges.into_iter().filter_map(|(_, info)| info.bounds);
        Routes {
            members: view.nodes().iter().filter_map(&self.locate).collect(),
            led: bounds.map(|it| KeyRange::new(it.start().clone(), it.end().cloned())).collect(),
        }
    }
}

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gateway").finish_non_exhaustive()
    }
}
