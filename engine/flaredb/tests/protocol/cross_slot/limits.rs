//! The reply limit, for commands that read many groups.

use std::collections::BTreeSet;

use flaredb::resp::reply::Reply;
use flaredb::slots::slot_of;

use super::begin;
use crate::common::{Client, Host, parse_all};

const MIB: usize = 1 << 20;
const REPLY_BYTES_MAX: usize = 32 * MIB;
const GROUPS: usize = 48;

/// A host, and a hash tag for each of its groups.
fn many_groups() -> (Host, Client, Vec<String>) {
    let (mut host, mut seen) = (Host::new(GROUPS), BTreeSet::new());
    let group = |tag: &String| host.server.slot_table().group_of(slot_of(tag.as_bytes()));
    let tags = (0..).map(|n| format!("{{{n}}}")).filter(|tag| seen.insert(group(tag)));
    let (tags, client) = (tags.take(GROUPS).collect(), host.connect_standalone());
    (host, client, tags)
}

/// Returns the last reply, and the bytes that the groups have replied with or logged.
fn measure(host: &mut Host, client: &mut Client, commands: &str) -> (Reply, usize) {
    let logged = |host: &Host| host.logs.iter().flatten().map(|it| it.1.len()).sum::<usize>();
    let (before, mut bytes) = (logged(host), 0);
    client.feed(host, format!("{commands}\r\n").as_bytes());
    while let Some((group, op, ticket)) = client.requests.pop_front() {
        let outcome = host.perform(group, &op);
        bytes += outcome.as_ref().unwrap().len();
        client.settle(host, ticket, outcome);
    }
    (parse_all(&client.send(host, b"")).pop().unwrap(), bytes + logged(host) - before)
}

fn assert_refused((reply, bytes): (Reply, usize), limit: &str, bytes_max: usize) {
    assert!(bytes <= bytes_max, "the groups produced {} MiB", bytes / MIB);
    assert!(matches!(reply, Reply::Error(text) if String::from_utf8_lossy(&text).contains(limit)));
}

#[test]
fn a_read_past_the_limit_is_refused_before_its_values_are_sent() {
    let (mut host, mut client, tags) = many_groups();
    for tag in &tags {
        client.raw(&mut host, &[b"SET", tag.as_bytes(), &[b'x'; MIB]]);
    }
    let mget = format!("MGET {}", vec![tags.join(" "); 9].join(" "));
    let gets = String::from_iter(tags.iter().map(|tag| format!("GET {tag}\r\n"))).repeat(9);
    for commands in [&mget, &format!("MULTI\r\n{gets}EXEC")] {
        assert_refused(measure(&mut host, &mut client, commands), "32 MiB", REPLY_BYTES_MAX);
    }
    // Every group now has a locked key, which would make the read take locks too.
    let lock = |host: &mut Host, keys: &str| {
        let mut writer = host.connect();
        let group = begin(host, &mut writer, &format!("DEL {keys}")).group;
        (1..=GROUPS as u64).for_each(|to| _ = host.deliver(group.0, to));
    };
    let others = format!("{}other", tags.join("other "));
    lock(&mut host, &others);
    let locked = mget.replace("MGET", &format!("MGET {others}"));
    assert_refused(measure(&mut host, &mut client, &locked), "32 MiB", REPLY_BYTES_MAX);
    // A locked value does not count: its deletion may have been acknowledged.
    lock(&mut host, &tags.join(" "));
    assert!(client.text(&mut host, &mget).starts_with("[nil nil"));
}

#[test]
fn a_read_only_transaction_past_a_limit_fails_as_a_whole() {
    let (mut host, mut client, tags) = many_groups();
    for tag in &tags[..3] {
        client.raw(&mut host, &[b"SET", tag.as_bytes(), &[b'x'; MIB]]);
    }
    // The limit of one group, and that of the whole reply.
    for (counts, limit) in [([33, 1, 0], "32 MiB"), ([11, 11, 11], "32 MiB")] {
        let gets =
            tags.iter().zip(counts).map(|(tag, count)| format!("GET {tag}\r\n").repeat(count));
        let commands = format!("MULTI\r\n{}EXEC", String::from_iter(gets));
        assert_refused(measure(&mut host, &mut client, &commands), limit, usize::MAX);
    }
}

#[test]
fn a_read_within_the_limit_is_served_however_its_values_are_spread() {
    let (mut host, mut client, tags) = many_groups();
    for (index, tag) in tags.iter().enumerate() {
        client
            .raw(&mut host, &[b"SET", tag.as_bytes(), &vec![b'x'; [1, MIB][(index < 3) as usize]]]);
    }
    let logged = host.logs.concat().len();
    for (large, copies) in [(1, 10), (3, 9)] {
        let keys =
            format!("{} {}", vec![tags[..large].join(" "); copies].join(" "), tags.join(" "));
        let (reply, bytes) = measure(&mut host, &mut client, &format!("MGET {keys}"));
        assert!(matches!(reply, Reply::Array(all) if all.len() == large * copies + GROUPS));
        assert!(bytes <= 2 * REPLY_BYTES_MAX);
    }
    assert_eq!(host.logs.concat().len(), logged, "the reads took locks");
}

#[test]
fn sets_that_are_too_large_to_combine_are_not_copied() {
    let (mut host, mut client, tags) = many_groups();
    let all = tags.join(" ");
    tags.iter().for_each(|tag| _ = client.text(&mut host, &format!("SADD {tag} a")));
    assert_eq!(client.text(&mut host, &format!("SINTERSTORE to {all}")), ":1");
    for tag in &tags {
        client.raw(&mut host, &[b"SADD", tag.as_bytes(), &[b'x'; MIB], &[b'y'; MIB], &[b'z'; MIB]]);
    }
    for command in [format!("SINTER {all}"), format!("SUNIONSTORE to {all}")] {
        assert_refused(measure(&mut host, &mut client, &command), "96 MiB", REPLY_BYTES_MAX);
    }
    assert_eq!(client.text(&mut host, "SMEMBERS to"), "['a']");
}

#[test]
fn keys_stops_reading_at_the_limit() {
    let (mut host, mut client, tags) = many_groups();
    for (tag, n) in tags.iter().flat_map(|tag| (0..16).map(move |n| (tag, n))) {
        let key = format!("{n}{tag}{}", "k".repeat(MIB / 4));
        client.raw(&mut host, &[b"SET", key.as_bytes(), b""]);
    }
    assert_refused(measure(&mut host, &mut client, "KEYS *"), "32 MiB", 5 * REPLY_BYTES_MAX / 2);
    let (reply, _) = measure(&mut host, &mut client, "KEYS 15*");
    assert!(matches!(reply, Reply::Array(keys) if keys.len() == GROUPS));
}

#[test]
fn the_limit_counts_the_bytes_that_the_client_receives() {
    // In RESP a name of 1,015 bytes takes 1 KiB, and the array has a header.
    let zeros = "0".repeat(1005);
    let (mut host, last) = (Host::new(2), REPLY_BYTES_MAX / 1024 - 1);
    let mut client = host.connect();
    let add = |host: &mut Host, client: &mut Client, numbers: &[usize]| {
        // The two tags are in different groups.
        let tag = ["{bar}", "{foo}"][numbers[0] / 256 % 2];
        let names = Vec::from_iter(numbers.iter().map(|n| format!("{zeros}{n:05}{tag}")));
        let pairs = Vec::from_iter(names.iter().flat_map(|name| [name.as_bytes(), b"v"]));
        for command in [&[&b"MSET"[..]][..], &[b"HSET", b"hash"]] {
            client.raw(host, &[command, &pairs].concat());
        }
    };
    Vec::from_iter(0..last).chunks(256).for_each(|numbers| add(&mut host, &mut client, numbers));
    for command in [&b"KEYS 0*\r\n"[..], b"HKEYS hash\r\n"] {
        assert_eq!(client.send(&mut host, command).len(), REPLY_BYTES_MAX - 1024 + 8);
    }
    add(&mut host, &mut client, &[last]);
    let refused =
        ["KEYS 0*", "HKEYS hash"].map(|it| client.text(&mut host, it).starts_with("-ERR"));
    assert_eq!(refused, [true; 2]);
}
