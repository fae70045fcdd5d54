//! Calls whose steps take longer than the autopilot's record stays unchanged.

use std::io;
use std::path::Path;
use std::time::Duration;

use engine::internal::procedure::{Clock, Files, Io, Request, Transport};
use engine::{NodeId, NodeView, Outcome};
use futures_lite::future::block_on;
use ranges::bare::{AdminIo, AdminProcedures, FIRST_RANGE, HOME, Store};
use ranges::kv::KeyValue;
use ranges::{Admin, AdminError, Config, TestCluster};
use test_support::temp_dir;
use test_support::wait::TIMEOUT;

use super::{assert_filled, fill, record_repair, start, wait_for_status};

#[test]
fn a_range_is_split_while_another_does_not_reply() {
    let dir = temp_dir();
    let adjust = |config: &mut Config| {
        // A request to a range without a leader then outlasts each renewal of the caller's hold.
        config.election_timeout_ms = 1200;
        config.placement.enabled = false;
    };
    let mut cluster = TestCluster::with_config(dir.path(), 3, KeyValue, adjust).unwrap();
    fill(&cluster.client(1));
    cluster.split_at("m").unwrap();
    let engine = cluster.engine(1).client().cluster_admin(TIMEOUT);
    engine.change_replicas(FIRST_RANGE, None, Some(NodeId(1))).unwrap();
    cluster.kill(3);
    wait_for_status(&cluster, 2, |status| status.ranges[0].leader.is_none());

    cluster.admin(2).split_at("t").unwrap();
    // This move cannot end, because its range has no leader.
    record_repair(&cluster, 1);
    cluster.admin(2).split_at("w").unwrap();
    wait_for_status(&cluster, 2, |status| {
        let starts = status.ranges[1..].iter().map(|range| range.start.as_deref());
        starts.eq([b"m", b"t", b"w"].map(|key| Some(&key[..]))) && status.changes.len() == 1
    });
}

#[test]
fn a_restore_succeeds_although_the_record_changes_during_each_step() {
    let dir = temp_dir();
    let (source, backup) = (start(&dir.path().join("source"), 1), dir.path().join("backup"));
    fill(&source.client(1));
    source.admin(1).backup(&backup, drop).unwrap();
    let target = start(&dir.path().join("target"), 1);
    let node = SlowSteps(target.admin(1));
    block_on(AdminProcedures::new(&node, TIMEOUT).restore(&backup, drop)).unwrap();
    assert_filled(&target.client(1));
}

/// Rewrites the record during each request to another group, as the renewal of a hold does during
/// a slow one.
struct SlowSteps(Admin);

impl Transport for SlowSteps {
    type Pending = engine::Pending;

    fn ask(&self, request: Request) -> Self::Pending {
        if request.summary().group != HOME {
            self.0.set_placement(self.0.placement().unwrap()).unwrap();
        }
        self.0.engine().ask(request)
    }

    async fn wait(&self, pending: Self::Pending, timeout: Duration) -> Option<Outcome> {
        self.0.engine().wait(pending, timeout).await
    }
}

impl Clock for SlowSteps {
    fn now(&self) -> Duration {
        self.0.engine().now()
    }

    async fn sleep(&self, duration: Duration) {
        self.0.engine().sleep(duration).await;
    }
}

impl Io for SlowSteps {
    fn view(&self) -> &NodeView {
        self.0.engine().view()
    }

    fn files(&self) -> &dyn Files {
        self.0.engine().files()
    }
}

impl AdminIo for SlowSteps {
    type Engine = Self;
    type ScratchDir = <Admin as AdminIo>::ScratchDir;

    fn engine(&self) -> &Self {
        self
    }

    fn config(&self) -> &Config {
        self.0.config()
    }

    fn service_name(&self) -> &'static str {
        self.0.service_name()
    }

    fn service_version(&self) -> u8 {
        self.0.service_version()
    }

    fn unix_ms(&self) -> u64 {
        self.0.unix_ms()
    }

    fn check_caller(&self) -> Result<(), AdminError> {
        self.0.check_caller()
    }

    fn memory_store(&self) -> io::Result<Store> {
        self.0.memory_store()
    }

    fn scratch_store(&self, dir: &Path) -> io::Result<(Self::ScratchDir, Store)> {
        self.0.scratch_store(dir)
    }

    async fn repeat_during<T>(
        &self,
        interval: Duration,
        chore: impl AsyncFn(&Self) + Sync,
        work: impl Future<Output = T>,
    ) -> T {
        self.0.repeat_during(interval, async |_| chore(self).await, work).await
    }

    async fn for_each<A: Sync, T: Send>(
        &self,
        items: &[A],
        job: impl AsyncFn(&Self, &A) -> T + Sync,
    ) -> Vec<T> {
        self.0.for_each(items, async |_, item| job(self, item).await).await
    }
}
