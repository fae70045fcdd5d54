//! The expiry of `range-store`.

use std::time::Duration;

use ranges::{Service, TestCluster};

use crate::service::{Command, Store};

const MINUTE_MS: u32 = 60_000;

#[test]
fn a_new_value_ends_the_expiry_of_its_key() {
    let dir = test_support::temp_dir();
    let cluster = TestCluster::new(dir.path(), 1, Store).unwrap();
    let put = |text: &str| Command::Put(text.to_owned());
    let append = || Command::Append("b".into());
    let swap = |old: &str| Command::Swap { old: Some(old.to_owned()), new: "b".into() };
    let (expire, of_version_1) = (|| Command::Expire(MINUTE_MS), || Command::ExpireV1(MINUTE_MS));
    let cases = [
        (vec![put("a"), expire()], None),
        (vec![put("a"), expire(), put("b")], Some("b")),
        (vec![put("a"), expire(), swap("a")], Some("b")),
        (vec![put("a"), expire(), swap("other")], None),
        (vec![put("a"), expire(), append()], None),
        (vec![put("a"), expire(), Command::Delete, append()], Some("b")),
        (vec![expire(), append()], Some("b")),
        // Replicas of version 1 apply these commands too, and must agree.
        (vec![put("a"), of_version_1(), put("b")], None),
        (vec![put("a"), of_version_1(), Command::Delete, put("b")], Some("b")),
        (vec![put("a"), of_version_1(), expire(), put("b")], Some("b")),
    ];
    let (client, mut expected) = (cluster.client(1), Vec::new());
    for (key, (commands, value)) in (0_u8..).zip(cases) {
        for command in commands {
            let result = client.write([key], command).wait();
            assert!(!matches!(result, Err(ranges::Error::Failed(_))), "{result:?}");
        }
        expected.push(value.map(str::to_owned));
    }
    cluster.advance_time(Duration::from_millis(2 * u64::from(MINUTE_MS))).unwrap();
    let keys = (0..expected.len() as u8).map(|key| ([key], ()));
    assert_eq!(client.read_many(keys).wait(), Ok(expected));
    assert_eq!([&put("a"), &of_version_1(), &expire()].map(Store::command_version), [0, 1, 2]);
}
