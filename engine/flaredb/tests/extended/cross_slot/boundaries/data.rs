//! The limits on the data that one command, transaction or handoff reads, adds or moves.

use engine::GroupId;
use flaredb::kv::handoff::Control;
use flaredb::rdb;
use flaredb::resp::reply::put_command;
use flaredb::slots::SlotRange;

use super::{MIB, Session, exec, fill};

#[test]
fn the_patterns_of_sort_read_64_mib() {
    let mut session = Session::with_scripts(1, MIB);
    session.fill("RPUSH k", "e", 64);
    // The limit is checked before each lookup, so the last one finds no value.
    session.run(&format!("RPUSH k f; SETRANGE {{k}}e {} x", MIB - 128 - 4 - 4 - 1));
    for (name_bytes, is_refused) in [(128, false), (129, true)] {
        session.run(&format!("LSET k -1 {}", "f".repeat(name_bytes - "{k}".len())));
        let reply = session.text("SORT k BY {k}* ALPHA LIMIT 0 1");
        let expected = if is_refused { "more than 64 MiB" } else { "['f" };
        assert!(reply.contains(expected), "{name_bytes}: {reply}");
    }
}

#[test]
fn xautoclaim_visits_100000_entries() {
    let mut session = Session::with_scripts(1, MIB);
    session.run(r#"EVAL "for id = 1, 100001 do redis.call('xadd', 's', id, 'f', 'v') end" 1 s"#);
    session.run("XGROUP CREATE s g 0");
    while session.run("XREADGROUP GROUP g c STREAMS s >").starts_with("*1") {}
    let mut claim = |start| session.text(&format!("XAUTOCLAIM s g d 999 {start} COUNT 20000"));
    assert_eq!([claim(2), claim(1)], ["['0-0' [] []]", "['100001-0' [] []]"]);
}

#[test]
fn trimming_with_acked_passes_2000000_pending_entries() {
    let mut session = Session::with_scripts(1, MIB);
    session.run(r#"EVAL "for id = 1, 2001 do redis.call('xadd', 's', id, 'f', 'v') end" 1 s"#);
    // Only the last entry is pending in no group.
    for group in 0..=1000 {
        let count = if group == 0 { 1 } else { 2000 };
        let read = format!("XREADGROUP GROUP {group} c COUNT {count} STREAMS s >");
        session.run(&format!("XGROUP CREATE s {group} 0; {read}; XGROUP SETID s {group} $"));
    }
    assert_eq!(session.text("XTRIM s MAXLEN 0 ACKED"), ":0");
    session.run("XGROUP DESTROY s 0");
    assert_eq!(session.text("XTRIM s MAXLEN 0 ACKED"), ":1");
}

#[test]
fn a_large_transaction_adds_512_mib_and_a_large_script_half_of_that() {
    let mut session = Session::with_scripts(1, 16 * MIB);
    // Removals do not lower the count, so this needs little memory.
    let large = format!("DEL k; MULTI; SET k {}; DEL k; ", "x".repeat(4 * MIB));
    let grow = "SETRANGE k 4194303 x; DEL k; ".repeat(126);
    let commands = format!("{large}{grow}SETRANGE k # x; DEL k; EXEC");
    session.check_between(&commands, [4 * MIB - 20_000, 4 * MIB], "memory");
    let script = r#"EVAL "redis.call('set', 'k', ('x'):rep(1024):rep(4096))
        for i = 5, # do redis.call('del', 'k') redis.call('setrange', 'k', 2^20, 'x') end
        return 1" 1 k"#;
    session.check_between(script, [255, 256], "256 MiB");
}

#[test]
fn restore_takes_4194304_arguments() {
    for excess in [0, 1] {
        // The key is an argument of each of the 8,177 commands that add up to 512 elements.
        let len = 4_194_304 - 8177 + excess;
        let elements = std::iter::repeat_n(&b""[..], len);
        let payload = rdb::payload(|out| out.list(b"", len as u64, elements, None)).unwrap();
        let (Session(host, mut client), mut bytes) = (Session::with_scripts(1, 16 * MIB), vec![]);
        put_command(&mut bytes, &[b"RESTORE", b"k", b"0", &payload]);
        // The write is submitted, but not applied.
        client.feed(&host, &bytes);
        let reply = String::from_utf8_lossy(&client.output);
        assert_eq!(client.requests.len(), 1 - excess, "{reply}");
        assert_eq!(reply.contains("4194304"), excess == 1, "{reply}");
    }
}

#[test]
fn a_million_hash_fields_are_copied_between_groups() {
    let mut session = Session::with_scripts(2, MIB);
    session.fill("HSET a", "# v", 1000);
    (0..1000).for_each(|n| drop(session.ask(&format!("COPY a {{a}}{n}"))));
    // The destination exists, so the values are fetched but not stored there.
    session.run("SET b taken; HSET {a}0 1000 v");
    let copies = String::from_iter((0..1000).map(|n| format!("COPY {{a}}{n} b; ")));
    let commands = format!("HDEL {{a}}0 #; MULTI; {copies}EXEC");
    session.check_between(&commands, [1000, 1001], "1000000 hash fields");
}

#[test]
fn a_handoff_moves_the_newest_32768_watches() {
    for (others, expected) in [(32_767, "[OK]"), (32_768, "nil")] {
        let Session(mut host, mut client) = Session::with_scripts(2, MIB);
        client.send(&mut host, b"SET b 1\r\nWATCH b\r\n");
        host.unix_ms += 1;
        let mut other = host.connect();
        fill(&mut host, &mut other, "WATCH", "{b}#", others);
        let (to, range) = (GroupId(2), SlotRange { first: 0, last: 4000 });
        let job = Control::Start { to, range, retire: false, batch_bytes: Control::BATCH_BYTES };
        host.apply(GroupId(1), &job.encode()).unwrap();
        while host.deliver_mail() {}
        assert_eq!(exec(&mut host, &mut client, &["SET b 2"]), expected);
    }
}
