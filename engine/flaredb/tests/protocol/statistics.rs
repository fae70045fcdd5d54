//! Command statistics, the slow log and runtime parameters.

use flaredb::Settings;

use crate::common;
use crate::common::{Client, Host, settings};

/// Returns the reply to a command whose request takes this long.
fn after(client: &mut Client, host: &mut Host, words: &str, millis: u64) -> String {
    let mut bytes = Vec::new();
    let args: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
    flaredb::resp::reply::put_command(&mut bytes, &args);
    client.feed(host, &bytes);
    host.unix_ms += millis;
    client.run(host);
    String::from_utf8(std::mem::take(&mut client.output)).unwrap()
}

#[test]
fn slow_commands_are_remembered_with_what_they_were() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    client.text(&mut host, "CLIENT SETNAME me");
    after(&mut client, &mut host, "SET quick 1", 99);
    let long = "k".repeat(136);
    after(&mut client, &mut host, &format!("HSET {long} f v"), 250);
    assert_eq!(client.text(&mut host, "SLOWLOG LEN"), ":1");
    let at = host.unix_ms / 1000;
    let key = format!("{}... (8 more bytes)", "k".repeat(128));
    assert_eq!(
        client.text(&mut host, "SLOWLOG GET"),
        format!("[[:0 :{at} :250000 ['HSET' '{key}' 'f' 'v'] '127.0.0.1:5000' 'me']]")
    );
    assert_eq!(client.text(&mut host, "LATENCY LATEST"), format!("[['command' :{at} :250 :250]]"));
    assert_eq!(client.text(&mut host, "LATENCY HISTORY command"), format!("[[:{at} :250]]"));
    assert_eq!(client.text(&mut host, "LATENCY RESET"), ":1");
    assert_eq!(client.text(&mut host, "LATENCY LATEST"), "[]");
    // The limits are settings.
    client.text(&mut host, "CONFIG SET slowlog-log-slower-than 5000 slowlog-max-len 2");
    for _ in 0..3 {
        after(&mut client, &mut host, "GET a", 6);
    }
    assert_eq!(client.text(&mut host, "SLOWLOG LEN"), ":2");
    assert_eq!(client.text(&mut host, "SLOWLOG RESET"), "OK");
    assert_eq!(client.text(&mut host, "SLOWLOG GET -1"), "[]");
}

#[test]
fn info_says_whether_the_log_is_replayed_and_how_far() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    let shown = client.text(&mut host, "INFO persistence");
    assert!(shown.contains("\r\nloading:0\r\n") && !shown.contains("loading_total"), "{shown}");
    let shard = &host.view.shards()[0];
    shard.groups_replaying.set(1);
    shard.replay_bytes.set(3000);
    shard.replayed_bytes.set(1000);
    let shown = client.text(&mut host, "INFO persistence");
    for line in [
        "loading:1",
        "loading_start_time:1700000000",
        "loading_total_bytes:3000",
        "loading_loaded_bytes:1000",
        "loading_loaded_perc:33.33",
        "loading_eta_seconds:1",
    ] {
        assert!(shown.lines().any(|shown| shown == line), "{line} is not in {shown}");
    }
}

#[test]
fn errors_are_counted_by_their_codes_until_they_are_reset() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    for words in ["SET a 1", "HGET a f", "GET", "NOSUCH", "HELLO 9"] {
        client.text(&mut host, words);
    }
    let shown = client.text(&mut host, "INFO errorstats");
    let counts =
        "errorstat_ERR:count=2\r\nerrorstat_WRONGTYPE:count=1\r\nerrorstat_NOPROTO:count=1";
    assert_eq!(shown, format!("'# Errorstats\r\n{counts}\r\n'"));
    assert!(client.text(&mut host, "INFO stats").contains("total_error_replies:4\r\n"));
    client.text(&mut host, "CONFIG RESETSTAT");
    assert_eq!(client.text(&mut host, "INFO errorstats"), "'# Errorstats\r\n'");
    let cpu = client.text(&mut host, "INFO cpu modules");
    assert!(cpu.starts_with("'# CPU\r\nused_cpu_sys:") && cpu.contains("# Modules"), "{cpu}");
}

#[test]
fn info_counts_cached_scripts_and_misses_of_the_cache() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    for words in ["SCRIPT LOAD return", "SCRIPT LOAD return(1)", "EVALSHA unknown 0"] {
        client.text(&mut host, words);
    }
    let shown = client.text(&mut host, "INFO memory errorstats");
    for line in ["number_of_cached_scripts:2", "errorstat_NOSCRIPT:count=1"] {
        assert!(shown.lines().any(|shown| shown == line), "{line} is not in {shown}");
    }
}

#[test]
fn each_command_has_its_times_until_they_are_reset() {
    let mut host = Host::new(2);
    let mut client = host.connect();
    for millis in [1, 3, 3] {
        after(&mut client, &mut host, "INCR n", millis);
    }
    let shown = client.text(&mut host, "LATENCY HISTOGRAM incr nosuch get");
    assert_eq!(shown, "['incr' ['calls' :3 'histogram_usec' [:1024 :1 :4096 :3]]]");
    let info = client.text(&mut host, "INFO commandstats");
    assert!(info.contains("cmdstat_incr:calls=3,usec=7000,usec_per_call=2333.33"), "{info}");
    assert!(!client.text(&mut host, "INFO").contains("cmdstat"));
    assert_eq!(client.text(&mut host, "CONFIG RESETSTAT"), "OK");
    after(&mut client, &mut host, "INCR n", 1);
    let info = client.text(&mut host, "INFO commandstats");
    assert!(info.contains("cmdstat_incr:calls=1,"), "{info}");
    assert!(client.text(&mut host, "INFO stats").contains("total_error_replies:0"));
}

#[test]
fn the_memory_limit_changes_at_once_and_reaches_transactions() {
    let mut host = Host::with(Settings { memory_bytes_max: None, ..settings(1) });
    let (mut one, mut two) = (host.connect(), host.connect());
    assert_eq!(one.text(&mut host, "SET b 1"), "OK");
    assert_eq!(one.text(&mut host, "MULTI"), "OK");
    assert_eq!(one.text(&mut host, "SET a 1"), "QUEUED");
    assert_eq!(two.text(&mut host, "CONFIG SET maxmemory 1b"), "OK");
    assert_eq!(two.text(&mut host, "CONFIG GET maxmemory"), "['maxmemory' '1']");
    let full = "OOM command not allowed when used memory > 'maxmemory'.";
    assert_eq!(two.text(&mut host, "SET a 1"), format!("-{full}"));
    let refused = format!("-EXECABORT Transaction discarded because of: {full}");
    assert_eq!(one.text(&mut host, "EXEC"), refused);
    // Commands that need no more memory are served.
    assert_eq!(one.text(&mut host, "MULTI"), "OK");
    assert_eq!(one.text(&mut host, "GET a"), "QUEUED");
    assert_eq!(one.text(&mut host, "EXEC"), "[nil]");
    assert_eq!(
        two.text(&mut host, "CONFIG SET maxmemory 0 port 1").split(' ').next(),
        Some("-ERR")
    );
    assert_eq!(two.text(&mut host, "SET a 1"), format!("-{full}"), "all or nothing");
    assert_eq!(two.text(&mut host, "CONFIG SET maxmemory 0"), "OK");
    assert_eq!(two.text(&mut host, "SET a 1"), "OK");
}

#[test]
fn a_full_peer_stops_the_growth_of_its_groups_only() {
    let mut host = Host::new(2);
    let (mut first, mut client) = (host.connect_standalone(), host.connect_standalone());
    // Group 1 has `b` and `c`, and group 2 has `a` and `d`.
    assert_eq!(client.text(&mut host, "MSET a 1 b 1"), "OK");
    let flaredb::resp::reply::Reply::Bulk(dump) = client.ask(&mut host, "DUMP a") else { panic!() };
    let once = "FLARE.ONCE 9223372036854775807 1 1 MSETNX c 1 d 1";
    first.feed(&host, format!("{once}\r\n").as_bytes());
    let (group, engine::Op::Write(begin), _) = first.requests.pop_front().unwrap() else {
        panic!()
    };
    host.apply(group, &begin).unwrap_err();

    host.server.receive_from_node(common::OTHER, &[3, 1, 2]);
    let undecided = client.text(&mut host, once);
    assert!(undecided.starts_with("-UNCERTAIN "), "{undecided}");
    while host.deliver_mail() {}
    assert_eq!(client.text(&mut host, once), ":1");
    for words in ["SET a 2", "MSET b 2 a 2", "RENAME b a", "COPY b a REPLACE"] {
        assert!(client.text(&mut host, words).starts_with("-OOM "), "{words}");
    }
    assert!(client.raw(&mut host, &[b"RESTORE", b"{a}new", b"0", &dump]).starts_with(b"-OOM "));
    for words in ["SET b 2", "RENAME a {a}2", "RENAME {a}2 b"] {
        assert_eq!(client.text(&mut host, words), "OK", "{words}");
    }
    host.server.receive_from_node(common::OTHER, &[3, 0]);
    assert_eq!(client.text(&mut host, "SET a 2"), "OK");
}

#[test]
fn what_is_about_the_server_is_done_with_the_transaction() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    for end in ["DISCARD", "EXEC"] {
        client.text(&mut host, "MULTI");
        for words in ["CONFIG SET timeout 7", "CLIENT SETNAME me", "HELLO 3", "TIME", "SET k 1"] {
            assert_eq!(client.text(&mut host, words), "QUEUED");
        }
        host.unix_ms += 5000;
        let reply = client.text(&mut host, end);
        let now = format!("['{}' '0'] OK]", host.unix_ms / 1000);
        assert!(reply == "OK" || reply.starts_with("[OK OK {") && reply.ends_with(&now), "{reply}");
        let (timeout, name) = if end == "EXEC" { ("7", "'me'") } else { ("0", "nil") };
        let shown = client.text(&mut host, "CONFIG GET timeout");
        assert!(shown.contains(&format!("'{timeout}'")), "{shown}");
        assert_eq!(client.text(&mut host, "CLIENT GETNAME"), name);
    }
}

#[test]
fn what_a_transaction_tells_of_the_server_has_an_end() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    client.text(&mut host, "MULTI");
    let queued = (0..5000).map(|_| client.text(&mut host, "INFO all")).filter(|r| r == "QUEUED");
    assert!(queued.count() < 4200);
    assert!(client.text(&mut host, "EXEC").starts_with("-EXECABORT"));
    client.text(&mut host, "MULTI");
    (0..1000).for_each(|_| drop(client.text(&mut host, "COMMAND")));
    assert!(client.text(&mut host, "EXEC").starts_with("-ERR transaction exceeds the 4 MiB"));
    assert_eq!(client.text(&mut host, "PING"), "PONG");
}

#[test]
fn a_client_may_end_itself() {
    let mut host = Host::new(1);
    let (mut client, _other) = (host.connect(), host.connect());
    assert_eq!(client.text(&mut host, "CLIENT KILL ID 1"), ":0", "it spares itself");
    assert_eq!(client.text(&mut host, "CLIENT KILL MAXAGE 60 SKIPME no"), ":0", "it is new");
    assert!(client.text(&mut host, "CLIENT KILL MAXAGE 0").starts_with("-ERR maxage should be"));
    assert_eq!(client.text(&mut host, "CLIENT KILL ID 1 SKIPME no"), ":1");
    assert!(client.closed);
}

#[test]
fn a_slow_log_threshold_of_zero_logs_each_command_with_up_to_32_words() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    client.text(&mut host, "CONFIG SET slowlog-log-slower-than 0");
    client.text(&mut host, "GET a");
    client.text(&mut host, &format!("RPUSH list{}", " x".repeat(40)));
    let log = client.text(&mut host, "SLOWLOG GET");
    let long = format!("['RPUSH' 'list'{} '... (11 more arguments)']", " 'x'".repeat(29));
    assert!(log.contains(&long) && log.contains("['GET' 'a']"), "{log}");
}

#[test]
fn hotkeys_counts_commands_time_and_bytes_between_start_and_stop() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    for bad in
        ["", "METRICS 2 CPU", "METRICS 1 CPU COUNT 65", "METRICS 1 NET SLOTS 1 16384", "COUNT"]
    {
        assert!(client.text(&mut host, format!("HOTKEYS START {bad}").trim()).starts_with("-ERR"));
    }
    assert_eq!(client.text(&mut host, "HOTKEYS START METRICS 2 CPU NET COUNT 1"), "OK");
    assert!(client.text(&mut host, "HOTKEYS RESET").starts_with("-ERR"));
    after(&mut client, &mut host, "GET slow", 7);
    let large = format!("SET large {}", "v".repeat(1000));
    for command in [&large, "GET hot", "MULTI", "INCR hot", "EXEC", "HOTKEYS STOP", "GET hot"] {
        client.text(&mut host, command);
    }
    let result = client.text(&mut host, "HOTKEYS GET");
    let top =
        "'by-commands' ['hot' :2] 'by-cpu-time-us' ['slow' :7000] 'by-net-bytes' ['large' :10";
    assert!(result.contains("'tracking-active' :0") && result.contains(top), "{result}");
}

#[test]
fn hotkeys_tells_long_keys_apart_and_knows_their_slot() {
    let mut host = Host::new(1);
    let mut client = host.connect();
    let start = format!("HOTKEYS START METRICS 1 NET SLOTS 1 {}", flaredb::slots::slot_of(b"a"));
    assert_eq!(client.text(&mut host, &start), "OK");
    for end in ["{a}1", "{a}1", "{a}2", "{b}1"] {
        client.text(&mut host, &format!("GET {}{end}", "k".repeat(128)));
    }
    let result = client.text(&mut host, "HOTKEYS GET");
    // Two keys in each of two lists.
    assert_eq!(result.matches("... (4 more bytes) #").count(), 4, "{result}");
    assert!(result.contains("' :2 'kkk"), "{result}");
}
