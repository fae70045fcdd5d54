//! The data directories and the backups that the programs in `fixtures/` have recorded from the
//! releases.
//!
//! Every later version must open them, so never record them again.

use std::process;
use std::time::Duration;

use ranges::{Config, Failure, RangeStatus, RequestId, Rows, Service, TestCluster};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use test_support::process::run;
use test_support::wait::wait_for;

use crate::nesting::assert_too_deep;
use crate::relays::{self, END, Relays};
use crate::trees::{Command, Query, Reply, Trees};

/// Extracts these members of the archive, or all if there are none.
fn unpack(release: &str, members: &[&str]) -> TempDir {
    let archive = format!("{}/tests/fixtures/cluster-{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let dir = test_support::temp_dir();
    run(process::Command::new("tar").args(["-xzf", &archive]).args(members).current_dir(&dir));
    dir
}

/// A repair would hide a replica that does not open.
fn without_repair(config: &mut Config) {
    config.auto_repair = false;
}

#[track_caller]
fn assert_numbers(cluster: &TestCluster<Trees>, query: fn() -> Query, expected: &[(&str, u64)]) {
    for (key, number) in expected {
        let reply = cluster.client(1).read(key, query()).wait();
        assert_eq!(reply, Ok(Reply::Number(*number)), "{key}");
    }
}

/// Checks what both the directories and the backup have, including the effect of a wrong clock.
fn check_and_repair(cluster: &TestCluster<Trees>) {
    let (client, admin) = (cluster.client(1), cluster.admin(1));
    assert_numbers(cluster, || Query::Count, &[("a", 21), ("z", 22)]);
    assert_numbers(cluster, || Query::Height, &[("synced", 300)]);
    let scanned = client.scan("s".."t", Query::Height, 9).wait().unwrap().items;
    assert_eq!(scanned, [("synced".into(), Reply::Number(300))]);

    let add = |id, key| client.write_with_id(id, key, Command::Add(1)).wait();
    let early = RequestId::random();
    assert_eq!(add(early, "a"), Err(Failure::Expired.into()));
    assert_eq!(admin.repair_request_ids().unwrap(), 2);
    assert_eq!(admin.repair_request_ids().unwrap(), 0);
    let id = RequestId::random();
    for (key, count) in [("a", 22), ("z", 23), ("a", 22)] {
        assert_eq!(add(id, key), Ok(Reply::Number(count)));
    }
    assert_eq!(add(early, "a"), Err(Failure::Expired.into()));

    assert_too_deep(client.write("synced", Command::Grow(1)).wait(), "row");
    let checks = admin.check().unwrap();
    assert!(checks.iter().all(|range| range.is_ok()), "{checks:?}");
}

#[test]
fn a_cluster_of_0_1_3_starts_after_a_stack_overflow_and_is_repaired() {
    let dir = unpack("0.1.3", &[]);
    let cluster = TestCluster::with_config(dir.path(), 3, Trees, without_repair).unwrap();
    assert_numbers(
        &cluster,
        || Query::Height,
        &[("command", 300), ("row", 300), ("fatal", 10_000)],
    );
    assert_numbers(&cluster, || Query::Count, &[("reply", 1)]);
    check_and_repair(&cluster);
}

#[test]
fn a_backup_of_0_1_3_is_restored_and_repaired() {
    let dir = unpack("0.1.3", &["--occurrence", "backup"]);
    let cluster = TestCluster::new(dir.path().join("new"), 1, Trees).unwrap();
    cluster.admin(1).restore(dir.path().join("backup"), drop).unwrap();
    check_and_repair(&cluster);
}

/// Asserts that the timers and messages of these phases of the recording take effect exactly once.
fn assert_delivered_once(cluster: &TestCluster<Relays>, phases: &[&str]) {
    let client = cluster.client(1);
    let list = |name: &str, phase: &str| client.read(format!("{name}/{phase}"), ()).wait().unwrap();
    for phase in phases {
        for (first, second) in [("a", "z"), ("b", "c")] {
            client.write(format!("{first}/{phase}"), relays::Command::Stop).wait().unwrap();
            // Only a recorded message can have kept the relay going.
            let hops = wait_for("the relay ends", || {
                list(first, phase).strip_suffix(&[END]).map(|hops| hops.len() as u64)
            });
            let odd = (0..hops).map(|hop| 2 * hop + 1);
            assert_eq!(list(first, phase), Vec::from_iter(odd.chain([END])));
            assert_eq!(list(second, phase), Vec::from_iter((0..hops).map(|hop| 2 * hop)));
        }
    }
    let lists = |phase| ["a", "b", "c", "z", "timers", "inbox"].map(|name| list(name, phase));
    cluster.advance_time(Duration::ZERO).unwrap();
    let before = Vec::from_iter(phases.iter().copied().map(lists));
    cluster.advance_time(Duration::from_secs(200 * 365 * 86_400)).unwrap();
    for (phase, before) in phases.iter().zip(before) {
        let after = lists(phase);
        assert_eq!(before[..4], after[..4], "a message has arrived again");
        assert_eq!(before[4..], [vec![1, 2], vec![]]);
        assert_eq!(after[4..], [vec![1, 2, 3], vec![4]]);
    }
    wait_for("nothing waits, and nothing has failed", || {
        let ranges = cluster.admin(1).status().unwrap().ranges;
        ranges.iter().all(|range| range.timers + range.messages + range.failed_commands == 0)
    });
    let checks = cluster.admin(1).check().unwrap();
    assert!(checks.iter().all(|range| range.is_ok()), "{checks:?}");
}

#[test]
fn a_cluster_of_0_1_4_fires_its_timers_and_delivers_its_messages_once() {
    let dir = unpack("0.1.4", &[]);
    let cluster = TestCluster::with_config(dir.path(), 3, Relays, without_repair).unwrap();
    assert_delivered_once(&cluster, &["stored", "tail"]);
}

#[test]
fn a_backup_of_0_1_4_fires_its_timers_and_delivers_its_messages_once() {
    let dir = unpack("0.1.4", &["--occurrence", "backup"]);
    let cluster = TestCluster::new(dir.path().join("new"), 1, Relays).unwrap();
    cluster.admin(1).restore(dir.path().join("backup"), drop).unwrap();
    assert_delivered_once(&cluster, &["stored"]);
}

/// [`Relays`] with a new first variant, and with only those that the stored timers need.
struct Edited;

#[derive(Serialize, Deserialize)]
enum EditedCommand {
    Clear,
    Append(u64),
    Send(String, Box<EditedCommand>),
}

impl Service for Edited {
    type Command = EditedCommand;
    type Query = ();
    type Reply = Vec<i64>;
    type Error = ();

    fn apply(
        &self,
        key: &[u8],
        command: EditedCommand,
        rows: &mut Rows<'_>,
    ) -> Result<Vec<i64>, ()> {
        let mut list = self.read(key, (), rows)?;
        match command {
            EditedCommand::Clear => list.clear(),
            EditedCommand::Append(number) => list.push(number as i64),
            EditedCommand::Send(target, command) => rows.send(target, &*command),
        }
        rows.store("list", &list);
        Ok(list)
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<Vec<i64>, ()> {
        Ok(rows.load("list").unwrap_or_default())
    }
}

/// Returns the numbers of rows and of commands that are stored without names.
fn count_unnamed<S: Service>(cluster: &TestCluster<S>) -> (u64, u64) {
    let ranges = wait_for("the leaders of all ranges", || {
        let ranges = cluster.admin(1).status().unwrap().ranges;
        ranges.iter().all(|range| range.leader.is_some()).then_some(ranges)
    });
    let total = |count: fn(&RangeStatus) -> u64| ranges.iter().map(count).sum();
    (total(|range| range.unnamed_rows), total(|range| range.unnamed_commands))
}

#[test]
fn the_types_of_0_1_4_can_change_once_their_values_have_names() {
    let dir = unpack("0.1.4", &["--occurrence", "backup"]);
    let cluster = TestCluster::new(dir.path().join("new"), 1, Relays).unwrap();
    cluster.admin(1).restore(dir.path().join("backup"), drop).unwrap();
    let client = cluster.client(1);
    assert!(count_unnamed(&cluster).0 > 0);
    for key in ["a/stored", "b/stored"] {
        client.write(key, relays::Command::Stop).wait().unwrap();
    }
    // Any command stores the list again.
    for key in client.scan_all(.., ()) {
        client.write(key.unwrap().0, relays::Command::Cancel("none".into())).wait().unwrap();
    }
    wait_for("all values to have names, and the relays to end", || {
        let ranges = cluster.admin(1).status().unwrap().ranges;
        count_unnamed(&cluster) == (0, 0) && ranges.iter().all(|range| range.messages == 0)
    });
    drop(cluster);

    let cluster = TestCluster::new(dir.path().join("new"), 1, Edited).unwrap();
    assert_eq!(count_unnamed(&cluster), (0, 0));
    cluster.advance_time(Duration::from_secs(200 * 365 * 86_400)).unwrap();
    let lists = cluster.client(1).read_many([("timers/stored", ()), ("inbox/stored", ())]).wait();
    assert_eq!(lists, Ok(vec![vec![1, 2, 3], vec![4]]));
}

/// Counts its calls, and rejects an odd number. An even one sets that many timers with odd ones.
struct Odd;

impl Service for Odd {
    type Command = u64;
    type Query = ();
    type Reply = u64;
    type Error = String;

    fn apply(&self, key: &[u8], number: u64, rows: &mut Rows<'_>) -> Result<u64, String> {
        if number % 2 == 1 {
            return Err(format!("{number} is odd"));
        }
        for timer in 0..number {
            let delay = Duration::from_secs(if timer == 0 { 0 } else { 3600 });
            rows.schedule(timer.to_string(), rows.now() + delay, &7_u64);
        }
        rows.store("", &(self.read(key, (), rows)? + 1));
        self.read(key, (), rows)
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<u64, String> {
        Ok(rows.load("").unwrap_or(0))
    }
}

#[test]
fn the_receipts_and_failed_commands_from_an_upgrade_keep_their_meaning() {
    let dir = test_support::temp_dir();
    let cluster = TestCluster::new(dir.path(), 1, Odd).unwrap();
    let (client, view, id) = (cluster.client(1), cluster.engine(1).view(), RequestId::random());
    view.note_release(view.node(), true);
    let keyed = client.write_with_id(RequestId::from_key("a"), "a", 0).wait();
    assert!(matches!(keyed, Err(ranges::Error::Failed(Failure::TooNew(_)))), "{keyed:?}");
    // The rewrite of that many timers takes several requests.
    let write = || client.write_with_id(id, "a", 2000).wait();
    assert_eq!(write(), Ok(1));
    let failed = || {
        let failed = client.failed_commands(..).wait().unwrap().pop()?;
        Some((failed.command(), failed.error()))
    };
    let expected = (Ok(7), ranges::Error::rejected("7 is odd".to_owned()));
    assert_eq!(wait_for("the first timer", failed), expected);
    assert_eq!(count_unnamed(&cluster), (1, 2000));

    view.note_release(view.node(), false);
    wait_for("all commands to have names", || count_unnamed(&cluster) == (1, 0));
    assert_eq!((write(), failed()), (Ok(1), Some(expected)));
}
