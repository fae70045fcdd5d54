//! Protocol edge cases: leader changes, lagging clocks and oversized replies.

use engine::{
    GroupId, Index, LogId, NodeId, NodeSpec, NodeView, Op, Protocol, RequestError, Term, Ticket,
};
use flaredb::Settings;
use flaredb::resp::reply::{Reply, put_command};

use crate::common::{Client, Host, NODE, OTHER, settings, show};

/// Completes all requests in order, and returns the output.
fn finish(client: &mut Client, host: &mut Host) -> String {
    client.run(host);
    String::from_utf8(std::mem::take(&mut client.output)).unwrap()
}

fn take(client: &mut Client) -> (GroupId, Op, Ticket) {
    client.requests.pop_front().unwrap()
}

#[test]
fn a_late_read_does_not_see_what_was_sent_after_it() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    client.text(&mut host, "SET k old PX 10");
    client.text(&mut host, "SET {k}n 5 PX 10");
    host.unix_ms += 20;
    client.feed(
        &host,
        b"GET k\r\nMGET {k}n k\r\nTTL k\r\nSET k new\r\nINCR {k}n\r\nGET k\r\nGET {k}n\r\n",
    );
    assert_eq!(
        finish(&mut client, &mut host),
        "$-1\r\n*2\r\n$-1\r\n$-1\r\n:-2\r\n+OK\r\n:1\r\n$3\r\nnew\r\n$1\r\n1\r\n"
    );
    // The same with a command that writes to all groups.
    client.text(&mut host, "SET k old PX 10");
    client.text(&mut host, "SET other 1");
    host.unix_ms += 20;
    client.feed(&host, b"DBSIZE\r\nFLUSHALL\r\nDBSIZE\r\n");
    assert_eq!(finish(&mut client, &mut host), ":2\r\n+OK\r\n:0\r\n");
}

#[test]
fn a_late_read_sees_what_others_wrote_before_it_was_answered() {
    let mut host = Host::new(1);
    let (mut reader, mut writer) = (host.connect(), host.connect());
    reader.text(&mut host, "SET k old PX 10");
    host.unix_ms += 20;
    reader.feed(&host, b"GET k\r\n");
    reader.step(&mut host);
    assert_eq!(writer.text(&mut host, "SET k new"), "OK");
    assert_eq!(finish(&mut reader, &mut host), "$3\r\nnew\r\n");
}

#[test]
fn a_clock_set_back_does_not_change_the_order_of_a_connection() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    client.text(&mut host, "SET k old PX 10");
    host.unix_ms += 20;
    client.feed(&host, b"GET k\r\n");
    host.unix_ms -= 20;
    client.feed(&host, b"SET k new KEEPTTL GET\r\nTTL k\r\n");
    assert_eq!(finish(&mut client, &mut host), "$-1\r\n$-1\r\n:-1\r\n");
}

#[test]
fn a_partly_done_write_is_never_told_to_be_sent_again() {
    let mut host = Host::new(3);
    let mut client = host.connect();
    let moved = RequestError::NotLeader { leader: OTHER };
    for failure in [moved, RequestError::NoLeader, RequestError::Stopped] {
        client.feed(&host, b"FLUSHALL\r\n");
        let (_, _, ticket) = take(&mut client);
        client.settle(&host, ticket, Err(failure));
        let reply = finish(&mut client, &mut host);
        assert!(
            reply.starts_with("-UNCERTAIN only 2 of 3 groups confirmed the write: "),
            "{reply}"
        );
        // The command was not applied, so it can be retried.
        client.feed(&host, b"FLUSHALL\r\n");
        while let Some((_, _, ticket)) = client.requests.pop_front() {
            client.settle(&host, ticket, Err(failure));
        }
        assert!(finish(&mut client, &mut host).starts_with("-CLUSTERDOWN "));
    }
    client.feed(&host, b"FLUSHALL\r\n");
    let (_, _, ticket) = take(&mut client);
    let id = LogId::new(Term(7), Index(42));
    client.settle(&host, ticket, Err(RequestError::Uncertain { id }));
    assert!(finish(&mut client, &mut host).starts_with("-UNCERTAIN "));
}

#[test]
fn groups_between_leaders_are_asked_and_not_passed_over() {
    let mut host = Host::new(4);
    let mut client = host.connect();
    for i in 0..40 {
        client.text(&mut host, &format!("SET key{i} {i}"));
    }
    for group in [2, 3] {
        host.view.note_leader(GroupId(group), None);
    }
    assert_eq!(client.text(&mut host, "DBSIZE"), ":40");
    let (mut cursor, mut seen) = ("0".to_owned(), 0);
    loop {
        let Reply::Array(page) = client.ask(&mut host, &format!("SCAN {cursor}")) else { panic!() };
        let Reply::Array(keys) = &page[1] else { panic!() };
        seen += keys.len();
        cursor = String::from_utf8(page[0].as_bytes().unwrap().to_vec()).unwrap();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(seen, 40);
    assert_eq!(client.text(&mut host, "FLUSHALL"), "OK");
    assert!(host.groups.iter().all(|kv| kv.clock() > 0), "a group was left out");
    assert_eq!(client.text(&mut host, "DBSIZE"), ":0");
}

#[test]
fn a_scan_whose_group_moves_is_not_quietly_cut_short() {
    let mut host = Host::new(2);
    let mut client = host.connect();
    for i in 0..100 {
        client.text(&mut host, &format!("SET key{i} {i}"));
    }
    let Reply::Array(page) = client.ask(&mut host, "SCAN 0 COUNT 5") else { panic!("no page") };
    let cursor = String::from_utf8(page[0].as_bytes().unwrap().to_vec()).unwrap();
    // The new leader runs a version without forwarding, so the forwarded read is redirected too.
    for cursor in [&cursor, "0"] {
        client.feed(&host, format!("SCAN {cursor} COUNT 5\r\n").as_bytes());
        for forwards in [true, false] {
            let (group, _, ticket) = take(&mut client);
            client.settle(&host, ticket, Err(RequestError::NotLeader { leader: OTHER }));
            assert_eq!((group, client.forwarded), (GroupId(1), forwards));
        }
        let reply = finish(&mut client, &mut host);
        assert!(
            reply.starts_with("-ERR SCAN cursor refers to slots that another node now leads"),
            "{reply}"
        );
    }
}

#[test]
fn groups_without_a_replica_here_are_known_by_one_that_has_one() {
    let spec = |id: u64| NodeSpec {
        id: NodeId(id),
        peer_addr: ([127, 0, 0, 1], 17_000 + id as u16).into(),
        client_addr: Some(([127, 0, 0, 1], 7000 + id as u16).into()),
    };
    let mut host = Host::new(2);
    let group = |id, replicas: [u64; 3]| engine::GroupSpec {
        id: GroupId(id),
        replicas: replicas.map(NodeId).to_vec(),
    };
    let groups = vec![group(1, [1, 2, 3]), group(2, [2, 3, 4])];
    let nodes = (1..=4).map(spec).collect();
    host.view = NodeView::new(NODE, 1, nodes, groups, 1, None);
    host.view.note_leader(GroupId(1), Some(NODE));
    let mut client = host.connect();
    for up in [3, 4] {
        host.view.note_connected(NodeId(up), true);
    }
    assert_eq!(client.text(&mut host, "GET foo"), "-MOVED 12182 127.0.0.1:7003");
    assert!(client.text(&mut host, "CLUSTER INFO").contains("cluster_state:ok"));
    let slots = client.text(&mut host, "CLUSTER SLOTS");
    assert!(slots.contains("[:8192 :16383 ['127.0.0.1' :7003 "), "{slots}");
    assert_eq!(client.text(&mut host, "DBSIZE"), ":0");
    assert_eq!(client.text(&mut host, "CLUSTER COUNTKEYSINSLOT 12182"), ":0");
}

#[test]
fn long_answers_leave_as_the_client_takes_them() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    let old = vec![b'o'; 1 << 20];
    assert_eq!(client.raw(&mut host, &[b"SET", b"k", &old]), b"+OK\r\n");
    client.feed(&host, b"GET k\r\nECHO between\r\nGET k\r\nSET k new\r\nGET k\r\n");
    while client.step(&mut host) {}
    // A write does not change a reply that is still waiting to be sent.
    let (mut taken, mut pieces) = (Vec::new(), 0);
    while client.protocol.buffered_bytes() > 0 {
        assert!(client.output.len() < 300_000, "{} bytes at once", client.output.len());
        taken.append(&mut client.take(&host));
        pieces += 1;
    }
    taken.append(&mut client.output);
    let long = [&b"$1048576\r\n"[..], &old, b"\r\n"].concat();
    let all = [&long[..], b"$7\r\nbetween\r\n", &long, b"+OK\r\n$3\r\nnew\r\n"].concat();
    assert!(taken == all, "{} bytes, not {}", taken.len(), all.len());
    assert!(pieces > 4, "{pieces} pieces");
}

#[test]
fn long_answers_under_way_cost_bounded_memory() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    let value = vec![b'x'; 1 << 20];
    assert_eq!(client.raw(&mut host, &[b"SET", b"k", &value]), b"+OK\r\n");
    client.feed(&host, "GET k\r\n".repeat(1024).as_bytes());
    // Before the first reply, the server assumes replies of medium size.
    assert!(client.requests.len() <= 300, "{} at first", client.requests.len());
    let (mut completed, mut in_flight_max) = (0, 0);
    while !client.requests.is_empty() || client.protocol.buffered_bytes() > 0 {
        while client.step(&mut host) {
            completed += 1;
        }
        assert!(client.output.len() < 300_000, "{} bytes at once", client.output.len());
        client.take(&host);
        in_flight_max = in_flight_max.max(client.requests.len());
    }
    assert!((1..40).contains(&in_flight_max), "{in_flight_max} later");
    assert!(completed == 1024 && client.input.is_empty());
    // After short replies, the limit on requests in flight rises again.
    for _ in 0..4 {
        client.send(&mut host, "GET nosuch\r\n".repeat(300).as_bytes());
    }
    client.feed(&host, "GET nosuch\r\n".repeat(2000).as_bytes());
    assert!(client.requests.len() == 1024);
}

#[test]
fn an_answer_that_would_be_huge_is_refused() {
    let mut host = Host::with(Settings { value_bytes_max: 1 << 20, ..settings(1) });
    let mut client = host.connect();
    let value = vec![b'x'; 1 << 20];
    client.raw(&mut host, &[b"SET", b"k", &value]);
    let mut words: Vec<&[u8]> = vec![b"k"; 1000];
    words[0] = b"MGET";
    let reply = client.raw(&mut host, &words);
    assert!(reply.starts_with(b"-ERR the reply would be longer than 32 MiB"));
    let reply = client.raw(&mut host, &words[..20]);
    assert!(reply.starts_with(b"*19\r\n") && reply.len() > 19 << 20);
    // The limit also applies to a read that must first advance the clock.
    client.text(&mut host, "SET {k}gone 1 PX 1");
    host.unix_ms += 10;
    words[1] = b"{k}gone";
    assert!(client.raw(&mut host, &words).starts_with(b"-ERR the reply would be longer"));
}

#[test]
fn a_command_longer_than_anybody_waits_for_is_refused_in_words() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    let value = vec![b'x'; 1 << 20];
    let mut bytes = Vec::new();
    let mut words: Vec<&[u8]> = vec![b"MSET"];
    for _ in 0..96 {
        words.extend([&b"k"[..], &value]);
    }
    put_command(&mut bytes, &words);
    let reply = client.send(&mut host, &bytes);
    assert_eq!(
        show(&Reply::parse(&reply).unwrap().unwrap().0),
        "-ERR command exceeds the limit of 100663296 bytes; split it"
    );
    assert_eq!(client.send(&mut host, b"PING\r\n"), b"+PONG\r\n");
}

#[test]
fn a_leader_that_is_gone_is_not_named() {
    let mut host = Host::new(2);
    host.view.note_leader(GroupId(2), Some(OTHER));
    let mut client = host.connect();
    assert_eq!(client.text(&mut host, "GET foo"), "-MOVED 12182 127.0.0.1:7002");
    host.view.note_connected(OTHER, false);
    client.feed(&host, b"SET foo 1\r\n");
    let (group, _, ticket) = take(&mut client);
    assert_eq!(group, GroupId(2));
    client.settle(&host, ticket, Err(RequestError::NotLeader { leader: OTHER }));
    assert!(finish(&mut client, &mut host).starts_with("-CLUSTERDOWN "));
    assert!(client.text(&mut host, "CLUSTER SLOTS").contains(":0 :16383 ['127.0.0.1' :7001 "));
    assert!(client.text(&mut host, "CLUSTER INFO").contains("cluster_slots_ok:8192"));
}

#[test]
fn a_full_node_refuses_what_needs_more_memory_and_nothing_else() {
    let mut host = Host::with(Settings { memory_bytes_max: Some(100_000), ..settings(2) });
    let mut client = host.connect();
    let mut written = 0;
    let refused = loop {
        host.unix_ms += 1;
        let reply = client.text(&mut host, &format!("SET k{written} {}", "v".repeat(500)));
        if reply != "OK" {
            break reply;
        }
        written += 1;
    };
    assert_eq!(refused, "-OOM command not allowed when used memory > 'maxmemory'.");
    assert!((150..400).contains(&written), "{written} keys");
    assert_eq!(client.text(&mut host, "STRLEN k0"), ":500");
    for key in 0..written {
        assert_eq!(client.text(&mut host, &format!("DEL k{key}")), ":1");
    }
    host.unix_ms += 1000;
    assert_eq!(client.text(&mut host, "SET a b"), "OK");
    assert!(client.text(&mut host, "INFO memory").contains("maxmemory:100000"));
}

#[test]
fn a_node_full_of_dead_keys_has_room_again_though_nobody_asks_for_them() {
    let mut host = Host::with(Settings { memory_bytes_max: Some(100_000), ..settings(2) });
    let mut client = host.connect();
    let mut set = |host: &mut Host, n: i32| {
        client.text(host, &format!("SET k{n} {} PX 1000", "v".repeat(500)))
    };
    let mut written = 0;
    while set(&mut host, written) == "OK" {
        host.unix_ms += 1;
        written += 1;
    }
    host.unix_ms += 2000;
    let taken = (0..20).any(|n| {
        host.unix_ms += 200;
        host.propose_deadline_commands();
        set(&mut host, written + n) == "OK"
    });
    assert!(taken, "writes are refused although all keys have expired");
}

#[test]
fn no_single_read_holds_up_the_others() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    client.raw(&mut host, &[b"HSET", b"h", b"", b""]);
    let drawn = client.text(&mut host, "HRANDFIELD h -9223372036854775807");
    assert!(drawn.starts_with("-ERR no more than 100000 fields"), "{drawn}");
    let long = "a".repeat(100_000);
    client.raw(&mut host, &[b"SET", long.as_bytes(), b""]);
    let pattern = format!("*{}b", &long[..50_000]);
    let found = client.raw(&mut host, &[b"KEYS", pattern.as_bytes()]);
    assert!(found.starts_with(b"-ERR the pattern takes too long"), "{}", found.escape_ascii());
    // A long pattern that is cheap to match is served.
    let pattern = "*?".repeat(50_000);
    let found = client.raw(&mut host, &[b"KEYS", pattern.as_bytes()]);
    assert!(found.starts_with(b"*1\r\n$100000\r\naaa"));
}

#[test]
fn a_long_class_is_parsed_once_and_patterns_share_the_budget_of_their_command() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    let (name, class) = ("a".repeat(100_000) + "z", format!("*[{}]", "z".repeat(1_000_000)));
    for add in ["HSET h _ v", "SADD s _", "ZADD z 1 _", "SET _ v"] {
        let words = add.split(' ').map(|word| if word == "_" { &name } else { word }.as_bytes());
        assert!(!client.raw(&mut host, &Vec::from_iter(words)).starts_with(b"-"), "{add}");
    }
    for find in ["KEYS", "HSCAN h 0 MATCH", "SSCAN s 0 MATCH", "ZSCAN z 0 MATCH"] {
        let words = find.split(' ').chain([&class[..]]).map(str::as_bytes);
        let found = client.raw(&mut host, &Vec::from_iter(words));
        assert!(String::from_utf8_lossy(&found).contains(&name), "{find}");
    }
    let stars = "*".repeat(1_000_000) + "#";
    for find in ["CONFIG GET _ _ _", "COMMAND LIST FILTERBY PATTERN _"] {
        for (pattern, reply) in [(&class, "*0\r\n"), (&stars, "-ERR the pattern takes too long")] {
            let words = find.split(' ').map(|word| if word == "_" { pattern } else { word });
            let found = client.raw(&mut host, &Vec::from_iter(words.map(str::as_bytes)));
            assert!(found.starts_with(reply.as_bytes()), "{find}: {}", found.escape_ascii());
        }
    }
}

/// The first page has all fields of a small hash.
#[test]
fn a_small_hash_is_scanned_at_once() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    for field in 0..512 {
        client.text(&mut host, &format!("HSET h {field} v"));
    }
    let Reply::Array(page) = client.ask(&mut host, "HSCAN h 0") else { panic!() };
    let Reply::Array(fields) = &page[1] else { panic!() };
    assert_eq!((show(&page[0]), fields.len()), ("'0'".into(), 1024));
    client.text(&mut host, "HSET h more v");
    let Reply::Array(page) = client.ask(&mut host, "HSCAN h 0") else { panic!() };
    assert_ne!(show(&page[0]), "'0'");
}

#[test]
fn a_page_of_fields_may_come_without_values() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    client.text(&mut host, "HSET h f 1");
    assert_eq!(client.text(&mut host, "HSCAN h 0 NOVALUES"), "['0' ['f']]");
    assert_eq!(client.text(&mut host, "HSCAN h 0 novalues MATCH g*"), "['0' []]");
    assert_eq!(client.text(&mut host, "HSCAN h 0"), "['0' ['f' '1']]");
    assert_eq!(client.text(&mut host, "HSCAN nosuch 0 NOVALUES"), "['0' []]");
    client.text(&mut host, "SET s v");
    assert!(client.text(&mut host, "HSCAN s 0 NOVALUES").starts_with("-WRONGTYPE"));
    // After the key's deadline, the group gets a second request.
    client.text(&mut host, "PEXPIRE h 5");
    host.unix_ms += 10;
    assert_eq!(client.text(&mut host, "HSCAN h 0 NOVALUES"), "['0' []]");
    client.text(&mut host, "MULTI");
    client.send(&mut host, b"HSET h f 1\r\nHSCAN h 0 NOVALUES\r\nHSCAN h 0\r\n");
    assert_eq!(client.text(&mut host, "EXEC"), "[:1 ['0' ['f']] ['0' ['f' '1']]]");
}

#[test]
fn encodings_are_those_that_redis_would_have() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    let long = "v".repeat(65);
    for (key, fields) in [("small", 512), ("large", 513)] {
        (0..fields).for_each(|i| drop(client.text(&mut host, &format!("HSET {key} f{i} v"))));
    }
    client.text(&mut host, &format!("HSET long f {long}"));
    client.text(&mut host, &format!("HSET named {long} v"));
    client.text(&mut host, &format!("MSET {{k}}s 1.5 {{k}}r {long} {{k}}i -12"));
    for (key, encoding) in [
        ("small", "listpack"),
        ("large", "hashtable"),
        ("long", "hashtable"),
        ("named", "hashtable"),
        ("{k}s", "embstr"),
        ("{k}r", "raw"),
        ("{k}i", "int"),
    ] {
        let reply = client.text(&mut host, &format!("OBJECT ENCODING {key}"));
        assert_eq!(reply, format!("'{encoding}'"), "{key}");
    }
}

#[test]
fn a_lock_is_given_up_by_who_holds_it() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    for (command, expected) in [
        ("SET lock mine NX PX 1000", "OK"),
        ("DELEX lock IFEQ yours", ":0"),
        ("SET lock mine IFEQ mine PX 5000", "OK"),
        ("DELEX lock IFEQ mine", ":1"),
        ("DELEX lock IFEQ mine", ":0"),
        ("SET lock other", "OK"),
        ("DELEX lock IFNE other", ":0"),
        ("DELEX lock IFNE mine", ":1"),
        ("SET lock other", "OK"),
        ("DELEX lock", ":1"),
        ("DELEX lock IFEQ", "-ERR wrong number of arguments for 'delex' command"),
        ("DELEX lock LIKE mine", "-ERR Invalid condition. Use IFEQ or IFNE"),
        ("SET lock mine", "OK"),
        ("DELIFEQ lock yours", ":0"),
        ("DELIFEQ lock mine", ":1"),
        ("HSET h f v", ":1"),
        ("DELEX h IFEQ v", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
    ] {
        assert_eq!(client.text(&mut host, command), expected, "{command}");
    }
}

/// Returns a RESTORE payload: the value, the RDB version and an empty checksum.
fn payload(value: &[u8]) -> Vec<u8> {
    [value, &[12, 0], &[0; 8]].concat()
}

#[test]
fn a_restore_that_is_sent_again_takes_effect_once() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    let Reply::Integer(session) = client.ask(&mut host, "FLARE.SESSION OPEN") else { panic!() };
    let (session, old) = (session.to_string(), payload(b"\0\x03old"));
    let once: [&[u8]; 9] =
        [b"FLARE.ONCE", session.as_bytes(), b"0", b"0", b"RESTORE", b"k", b"0", &old, b"REPLACE"];
    assert_eq!(client.raw(&mut host, &once), b"+OK\r\n");
    assert_eq!(client.send(&mut host, b"GETSET k new\r\n"), b"$3\r\nold\r\n");
    assert_eq!(client.raw(&mut host, &once), b"+OK\r\n");
    assert_eq!(client.send(&mut host, b"GET k\r\n"), b"$3\r\nnew\r\n");
}

#[test]
fn a_restore_that_is_refused_leaves_the_key() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    let key = vec![b'k'; 1 << 20];
    client.raw(&mut host, &[b"SET", &key, b"v"]);
    let empty = vec![4, 0];
    let many_deadlines = [&[24][..], &[1; 5], &[0; 3], &[0x40, 97], &[1, 0, 0].repeat(97)].concat();
    for (hash, why) in [(empty, "payload"), (many_deadlines, "exceeds 96 MiB")] {
        let reply = client.raw(&mut host, &[b"RESTORE", &key, b"0", &payload(&hash), b"REPLACE"]);
        assert!(String::from_utf8_lossy(&reply).contains(why), "{}", reply.escape_ascii());
        assert_eq!(client.raw(&mut host, &[b"GET", &key]), b"$1\r\nv\r\n");
    }
}
