//! The race between the reply to an expired query and the failure of its view.

use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use super::*;

/// Its query stops twice at the barrier, and then uses the database.
struct Paused(Arc<Barrier>);

impl Service for Paused {
    type Command = u8;
    type Query = u8;
    type Reply = ();
    type Error = ();

    fn apply(&self, _: &[u8], _: u8, _: &mut Rows<'_>) -> Result<(), ()> {
        Ok(())
    }

    fn read(&self, _: &[u8], _: u8, rows: &Rows<'_>) -> Result<(), ()> {
        self.0.wait();
        self.0.wait();
        rows.get("sum");
        Ok(())
    }
}

#[test]
fn the_view_of_an_expired_query_gives_the_same_reply_as_the_expiry() {
    let (barrier, dir) = (Arc::new(Barrier::new(2)), tempfile::tempdir().unwrap());
    let store = store(Paused(Arc::clone(&barrier)));
    store.registry().supervisor().start(Duration::ZERO, dir.path());
    let mut machine = store.open(GroupId(LEFT), Path::new("")).unwrap();
    let step = Step { kind: StepKind::Query, ..add(1, "key", 0).steps.remove(0) };
    let request = Request::Run(Run::alone(attempt(1), vec![step]));
    let query = Class::INTERNAL.frame(&(Query::Batch, request));

    let (view, mut reply) = (machine.read_view().unwrap().unwrap(), Vec::new());
    let expiry = thread::scope(|scope| {
        let reading = scope.spawn(|| view(&query, &mut reply));
        barrier.wait();
        let expiry = machine.expire_read(&query).unwrap();
        barrier.wait();
        reading.join().unwrap().unwrap();
        expiry
    });
    assert_eq!(reply, expiry);
    assert!(matches!(
        only_response(&reply),
        Response::Finished(Err(StepError { fault: Fault::TooLarge(_), .. }))
    ));
}
