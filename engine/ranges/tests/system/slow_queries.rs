//! A query that never ends fails once, and is reported.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use ranges::{Error, Failure, Rows, Service, TestCluster};
use serde::{Deserialize, Serialize};
use test_support::temp_dir;
use test_support::wait::wait_for;

#[derive(Default)]
struct Calls {
    begun: AtomicU64,
    running: AtomicU64,
    may_end: AtomicBool,
}

struct Endless(Arc<Calls>);

#[derive(Serialize, Deserialize)]
enum Query {
    Quick,
    Sleep,
    /// Keeps reading a row.
    Poll,
}

/// Counts a call as running, also if that unwinds.
struct Running<'a>(&'a Calls);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, SeqCst);
    }
}

impl Service for Endless {
    type Command = ();
    type Query = Query;
    type Reply = ();
    type Error = ();

    fn apply(&self, _: &[u8], (): (), rows: &mut Rows<'_>) -> Result<(), ()> {
        rows.put("", "");
        Ok(())
    }

    fn read(&self, _: &[u8], query: Query, rows: &Rows<'_>) -> Result<(), ()> {
        if matches!(query, Query::Quick) {
            return Ok(());
        }
        self.0.begun.fetch_add(1, SeqCst);
        self.0.running.fetch_add(1, SeqCst);
        let _running = Running(&self.0);
        while !self.0.may_end.load(SeqCst) {
            thread::sleep(Duration::from_millis(10));
            if matches!(query, Query::Poll) {
                rows.get("");
            }
        }
        Ok(())
    }
}

#[track_caller]
fn assert_too_slow<T: std::fmt::Debug>(result: Result<T, Error<()>>) {
    let names_key = |text: &str| text.contains("key \"report\" takes longer");
    assert!(
        matches!(&result, Err(Error::Failed(Failure::TooLarge(text))) if names_key(text)),
        "{result:?}"
    );
}

#[test]
fn a_query_that_never_ends_fails_once_and_is_named() {
    assert!((0..3).any(|_| run_endless_queries()), "the leader has changed in each attempt");
}

/// Returns false if the range has changed its leader, which rightly begins the next query.
fn run_endless_queries() -> bool {
    let (dir, calls) = (temp_dir(), Arc::<Calls>::default());
    let service = Endless(Arc::clone(&calls));
    let cluster =
        TestCluster::with_config(dir.path(), 3, service, |it| it.election_timeout_ms = 400)
            .unwrap();
    let client = cluster.client(1);
    client.write("report", ()).wait().unwrap();

    let leader = || cluster.engine(1).view().leader(ranges::bare::FIRST_RANGE);
    let first_leader = leader();

    // One that uses its rows is stopped.
    assert_too_slow(client.scan(.., Query::Poll, 9).wait());
    wait_for("the end of the query", || calls.running.load(SeqCst) == 0);

    let quick = || Vec::from_iter((0..20).map(|_| client.read("report", Query::Quick)));
    let (before, slow, after) = (quick(), client.read("report", Query::Sleep), quick());
    assert_too_slow(slow.wait());
    before.into_iter().chain(after).for_each(|read| read.wait().unwrap());
    assert_too_slow(cluster.client(2).read("report", Query::Sleep).wait());
    assert_too_slow(client.watch("report", Query::Sleep).next().wait());
    if leader() != first_leader {
        calls.may_end.store(true, SeqCst);
        return false;
    }
    assert_eq!(calls.begun.load(SeqCst), 2);

    let warnings = || cluster.admin(3).status().unwrap().warnings;
    wait_for("the warnings", || {
        let text = warnings().join("\n");
        let is_complete =
            text.contains("query for key \"report\"") && text.contains("oldest snapshot");
        if is_complete { Ok(()) } else { Err(text) }
    });
    calls.may_end.store(true, SeqCst);
    wait_for("the end of the warnings", || warnings().is_empty());
    true
}
