//! Consumer groups: blocked consumers, streams in several groups, limits and upgrades.

use flaredb::resp::reply::Reply;

use super::blocking::{block, entries, replies, start};
use crate::common::{Client, Host, show};

/// `foo` and `bar` each have the group `g`.
fn with_groups() -> (Host, Client) {
    let (mut host, mut client) = start();
    for stream in ["foo", "bar"] {
        assert_eq!(client.text(&mut host, &format!("XGROUP CREATE {stream} g $ MKSTREAM")), "OK");
    }
    (host, client)
}

/// Adds entries with the IDs from 1 on.
fn fill(host: &mut Host, client: &mut Client, stream: &str, count: usize, value_bytes: usize) {
    for id in 1..=count {
        let (id, value) = (id.to_string(), vec![b'v'; value_bytes]);
        client.raw(host, &[b"XADD", stream.as_bytes(), id.as_bytes(), b"f", &value]);
    }
}

fn items(reply: &Reply) -> &[Reply] {
    let Reply::Array(items) = reply else { panic!("{:.200}", show(reply)) };
    items
}

/// The number of entries from each stream.
fn counts(reply: &Reply) -> Vec<usize> {
    items(reply).iter().map(|stream| items(&items(stream)[1]).len()).collect()
}

#[test]
fn an_entry_wakes_one_consumer_of_each_group_and_an_acknowledgement_none() {
    let (mut host, mut producer) = with_groups();
    producer.text(&mut host, "XGROUP CREATE foo other $");
    let read = |n| match n {
        0 => "XREADGROUP GROUP other c BLOCK 0 STREAMS foo >".to_owned(),
        _ => format!("XREADGROUP NOACK BLOCK 0 GROUP g c{n} STREAMS bar foo > >"),
    };
    let mut waiters = Vec::from_iter((0..9).map(|n| block(&mut host, &read(n))));
    assert_eq!(items(&producer.ask(&mut host, "XINFO CONSUMERS foo g")).len(), 8);
    let before = entries(&host);
    producer.text(&mut host, "XACK foo g 1");
    for _ in 0..10 {
        host.unix_ms += 1000;
        waiters.iter_mut().for_each(|waiter| assert_eq!(replies(&mut host, waiter), ""));
    }
    assert_eq!(entries(&host), before + 1);

    producer.text(&mut host, "XADD foo 1 f v");
    let mut all = Vec::from_iter(waiters.iter_mut().rev().map(|waiter| replies(&mut host, waiter)));
    let entry = "*1 *2 $3 foo *1 *2 $3 1-0 *2 $1 f $1 v ";
    assert_eq!(all.split_off(7), [entry; 2], "the oldest of each group is served");
    assert_eq!(all.concat(), "");

    producer.text(&mut host, "XGROUP DESTROY foo g");
    for waiter in &mut waiters[2..] {
        assert!(replies(&mut host, waiter).starts_with("-NOGROUP No such key 'foo'"));
    }
}

#[test]
fn a_stream_that_fails_the_read_leaves_the_others_unchanged() {
    let (mut host, mut client) = with_groups();
    client.text(&mut host, "XADD foo 1 f v");
    client.text(&mut host, "SET text 1");
    for (rest, error) in [
        ("missing > >", "-NOGROUP No such key 'missing'"),
        ("text > >", "-WRONGTYPE"),
        ("bar > $", "-ERR The $ ID is meaningless"),
        ("bar > -", "-ERR Invalid stream ID"),
    ] {
        let reply = client.text(&mut host, &format!("XREADGROUP GROUP g c STREAMS foo {rest}"));
        assert!(reply.starts_with(error), "{rest}: {reply}");
        assert_eq!(client.text(&mut host, "XINFO CONSUMERS foo g"), "[]");
    }
    let reply = client.text(&mut host, "XREADGROUP GROUP g c STREAMS foo bar > 0");
    assert_eq!(reply, "[['foo' [['1-0' ['f' 'v']]]] ['bar' []]]");
}

#[test]
fn a_backlog_is_delivered_in_parts_and_a_reply_that_is_too_long_has_no_effect() {
    let (mut host, mut client) = with_groups();
    fill(&mut host, &mut client, "foo", 70, 500_000);
    fill(&mut host, &mut client, "bar", 10, 500_000);
    let name = "c".repeat(300);
    let mut read = |rest: &str| {
        client.ask(&mut host, &format!("XREADGROUP GROUP g {name} COUNT 100 STREAMS {rest}"))
    };
    assert_eq!(counts(&read("foo bar > >")), [2, 2]);
    (0..17).for_each(|_| assert_eq!(counts(&read("foo >")), [4]));
    assert!(show(&read("foo 0")).contains("32 MiB"));
    assert!(show(&read("bar foo > 0")).contains("nothing was changed"));
    assert_eq!(show(&items(&client.ask(&mut host, "XPENDING bar g"))[0]), ":2");
    let all = String::from_iter((1..=70).map(|id| format!(" {id}")));
    assert!(client.text(&mut host, &format!("XCLAIM foo g other 0{all}")).contains("32 MiB"));
    assert_eq!(client.text(&mut host, "XPENDING foo g - + 1"), format!("[['1-0' '{name}' :0 :1]]"));
    assert_eq!(items(&client.ask(&mut host, "XINFO CONSUMERS foo g")).len(), 1);
    let claimed = client.ask(&mut host, "XAUTOCLAIM foo g other 0 0");
    assert_eq!((show(&items(&claimed)[0]), items(&items(&claimed)[1]).len()), ("'6-0'".into(), 5));
}

#[test]
fn a_stream_that_is_named_many_times_shares_the_limits() {
    let (mut host, mut client) = with_groups();
    fill(&mut host, &mut client, "foo", 200, 1);
    client.text(&mut host, "XREADGROUP GROUP g c STREAMS foo >");
    let streams = "foo ".repeat(10_000) + ["0"; 10_000].join(" ").as_str();
    let read = |consumer: &str| format!("XREADGROUP GROUP g {consumer} STREAMS {streams}");
    assert_eq!(counts(&client.ask(&mut host, &read("c"))), [10; 10_000]);
    assert!(client.text(&mut host, &read(&"c".repeat(2000))).contains("too long for"));
}

#[test]
fn a_retry_of_an_empty_read_takes_no_entry() {
    let (mut host, mut client) = with_groups();
    let session = client.text(&mut host, "FLARE.SESSION OPEN").replace(':', "");
    for (write, streams) in [(1, "foo >"), (2, "bar foo > >")] {
        let read = format!("FLARE.ONCE {session} {write} 1 XREADGROUP GROUP g c STREAMS {streams}");
        assert_eq!(client.text(&mut host, &read), "nil");
        client.text(&mut host, "XADD foo * f v");
        assert_eq!(client.text(&mut host, &read), "nil");
        assert_eq!(counts(&client.ask(&mut host, "XREADGROUP GROUP g c STREAMS foo >")), [1]);
    }
}

#[test]
fn a_transaction_that_trims_past_many_pending_entries_has_the_work_limit() {
    let (mut host, mut client) = with_groups();
    for command in ["XADD foo ACKED MAXLEN 9 * f v", "XDELEX foo ACKED IDS 1 1"] {
        client.send(&mut host, format!("MULTI\r\n{command}\r\nEXEC\r\n").as_bytes());
        assert_eq!(host.logs[1].last().unwrap().1[1], 54, "a metered transaction");
    }
}

#[test]
fn lookups_in_all_groups_are_bounded() {
    let (mut host, mut client) = with_groups();
    fill(&mut host, &mut client, "foo", 150, 1);
    (1..500).for_each(|n| drop(client.text(&mut host, &format!("XGROUP CREATE foo g{n} 0"))));
    let delete = |count| format!("XDELEX foo DELREF IDS {count}{}", " 1".repeat(count));
    assert!(client.text(&mut host, &delete(1001)).contains("more than 500000 pending entries"));
    assert_eq!(client.text(&mut host, "XLEN foo"), ":150");
    assert!(client.text(&mut host, &delete(1000)).starts_with("[:1 :-1"));
}

#[test]
fn entries_become_idle_while_nothing_is_written() {
    let (mut host, mut client) = with_groups();
    client.text(&mut host, "XADD foo 1 f v");
    client.text(&mut host, "XREADGROUP GROUP g c STREAMS foo >");
    host.unix_ms += 5000;
    assert_eq!(client.text(&mut host, "XPENDING foo g IDLE 5000 - + 9"), "[['1-0' 'c' :5000 :1]]");
    assert_eq!(client.text(&mut host, "XPENDING foo g IDLE 5001 - + 9"), "[]");
    let consumers = "[['name' 'c' 'pending' :1 'idle' :5000 'inactive' :5000]]";
    assert_eq!(client.text(&mut host, "XINFO CONSUMERS foo g"), consumers);
    assert_eq!(client.text(&mut host, "XCLAIM foo g d 5001 1 JUSTID"), "[]");
    assert_eq!(client.text(&mut host, "XCLAIM foo g d 5000 1 JUSTID"), "['1-0']");
}
