//! Values of recursive types.

use std::thread;

use ranges::{DEPTH_MAX, Error, Failure, TestCluster};

use crate::trees::{Command, Query, Reply, Tree, Trees};

/// A node is two levels, so this tree just fits a row, and not a variant of a command or reply.
const HEIGHT_MAX: u64 = DEPTH_MAX as u64 / 2;

#[track_caller]
pub(crate) fn assert_too_deep(result: Result<Reply, Error<()>>, subject: &str) {
    let text = format!("the {subject} is nested too deeply; the limit is 256 levels");
    assert_eq!(result, Err(Failure::TooLarge(text).into()));
}

#[test]
fn deep_commands_rows_and_replies_are_refused_and_change_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = TestCluster::new(dir.path(), 3, Trees).unwrap();
    let client = cluster.client(1);
    // The caller drops its command, which takes stack too.
    let send = move || client.write("a", Command::Store(Tree::of_height(10_000))).wait();
    let sender = thread::Builder::new().stack_size(16 << 20).spawn(send).unwrap();
    assert_too_deep(sender.join().unwrap(), "request");

    let client = cluster.client(2);
    let write = |command| client.write("a", command).wait();
    let deepest = || Tree::of_height(HEIGHT_MAX - 1);
    assert_eq!(write(Command::Store(deepest())), Ok(Reply::Number(HEIGHT_MAX - 1)));
    assert_eq!(write(Command::AddAndShow(HEIGHT_MAX - 1)), Ok(Reply::Tree(deepest())));
    assert_eq!(write(Command::Grow(1)), Ok(Reply::Number(HEIGHT_MAX)));
    for (command, subject) in [
        (Command::Store(Tree::of_height(HEIGHT_MAX)), "request"),
        (Command::Grow(1), "row"),
        (Command::Grow(10_000), "row"),
        (Command::AddAndShow(HEIGHT_MAX), "reply"),
        (Command::AddAndShow(10_000), "reply"),
    ] {
        assert_too_deep(write(command), subject);
    }
    assert_too_deep(client.read("a", Query::Show).wait(), "reply");
    let state = client.read_many([("a", Query::Count), ("a", Query::Height)]).wait();
    assert_eq!(state, Ok(vec![Reply::Number(1), Reply::Number(HEIGHT_MAX)]));

    // The limit stays although one node no longer reports.
    (1..=3).for_each(|node| cluster.stop(node));
    (1..=2).for_each(|node| cluster.start(node).unwrap());
    assert_too_deep(cluster.client(2).write("a", Command::Grow(1)).wait(), "row");
}
