//! Pub/sub.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr};

use test_support::resp::{Connection, ask, commands, connect};
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::node::info_number;

/// Starts three nodes, and waits until they exchange messages.
fn start(name: &str) -> Cluster {
    let mut cluster = Cluster::prepare(name).with_standalone();
    (cluster.layout.groups, cluster.layout.cores) = (2, 2);
    cluster.start_all();
    let subscribers = [1, 2, 3].map(|node| subscribe(cluster.client(node), "SUBSCRIBE ready"));
    for node in 1..=3 {
        wait_for("the nodes are connected", || {
            ask(cluster.standalone_addr(node), &["PUBLISH", "ready", ""]).unwrap().integer() == 3
        });
    }
    drop(subscribers);
    wait_for("closed subscribers are forgotten", || {
        (1..=3).all(|node| info_number(cluster.client(node), "pubsub_clients") == 0)
    });
    cluster
}

/// Sends commands that are separated by semicolons, and returns the last reply.
fn call(connection: &mut Connection, lines: &str) -> String {
    connection.pipeline(&Vec::from_iter(lines.split("; "))).pop().unwrap().flattened()
}

fn next(connection: &mut Connection) -> String {
    connection.receive().unwrap().flattened()
}

fn subscribe(addr: SocketAddr, line: &str) -> Connection {
    let mut connection = connect(addr);
    assert_eq!(call(&mut connection, line), format!("{} 1", line.to_lowercase()));
    connection
}

/// Commands, and Redis's replies without their line ends and string lengths.
const TRANSCRIPT: &[(&str, &str)] = &[
    ("UNSUBSCRIBE", "*3 unsubscribe $-1 :0"),
    ("SUBSCRIBE a b a", "*3 subscribe a :1 *3 subscribe b :2 *3 subscribe a :2"),
    ("PSUBSCRIBE a*; SSUBSCRIBE a", "*3 psubscribe a* :3 *3 ssubscribe a :1"),
    ("PING x", "*2 pong x"),
    (
        "GET k",
        "-ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
         are allowed in this context",
    ),
    ("UNSUBSCRIBE b c", "*3 unsubscribe b :2 *3 unsubscribe c :2"),
    ("UNSUBSCRIBE; PUNSUBSCRIBE", "*3 unsubscribe a :1 *3 punsubscribe a* :0"),
    ("SUNSUBSCRIBE; PING", "*3 sunsubscribe a :0 +PONG"),
    ("SUBSCRIBE a; RESET; PUBLISH a m", "*3 subscribe a :1 +RESET :0"),
    ("PUBSUB NUMSUB; PUBSUB NUMSUB a", "*0 *2 a :0"),
    (
        "PUBSUB CHANNELS a b",
        "-ERR unknown subcommand or wrong number of arguments for 'CHANNELS'. Try PUBSUB HELP.",
    ),
    ("HELLO 3", "modules *0"),
    ("SUBSCRIBE a; PSUBSCRIBE [a]", ">3 subscribe a :1 >3 psubscribe [a] :2"),
    ("SSUBSCRIBE s; PING; GET k", ">3 ssubscribe s :1 +PONG _"),
    ("PUBLISH a m", ":2 >3 message a m >4 pmessage [a] a m"),
    ("PUBLISH s m; SPUBLISH a m; SPUBLISH s m", ":0 :0 :1 >3 smessage s m"),
    ("MULTI; SPUBLISH s n; EXEC", "+OK +QUEUED *1 :1 >3 smessage s n"),
    ("MULTI; SPUBLISH s x; DISCARD; PUBSUB NUMPAT", "+OK +QUEUED +OK :1"),
    ("PUBSUB CHANNELS; PUBSUB CHANNELS x*; PUBSUB SHARDCHANNELS", "*1 a *0 *1 s"),
    ("PUBSUB SHARDNUMSUB s a; QUIT", "*4 s :1 a :0 +OK"),
];

fn assert_transcript(addr: SocketAddr) {
    let mut stream = test_support::connect(addr);
    for (lines, expected) in TRANSCRIPT {
        stream.write_all(&commands(lines.split("; "))).unwrap();
        let (mut received, mut shown) = (String::new(), String::new());
        while shown != *expected && !(*lines == "HELLO 3" && shown.ends_with(expected)) {
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap_or_else(|_| panic!("{lines}: {shown}"));
            received.push(byte[0].into());
            if received.ends_with("\r\n") {
                let words =
                    received.lines().filter(|line| !line.starts_with('$') || *line == "$-1");
                shown = Vec::from_iter(words).join(" ");
                assert!(*lines == "HELLO 3" || expected.starts_with(&shown), "{lines}: {shown}");
            }
        }
    }
    assert_eq!(stream.read(&mut [0]).unwrap(), 0, "QUIT closes the connection");
}

/// A client that has sent everything still gets the replies that wait for other nodes.
fn assert_half_close(addr: SocketAddr) {
    let (mut stream, mut replies) = (test_support::connect(addr), String::new());
    stream.write_all(&commands(["PUBLISH none m", "SET k v", "PUBLISH none m"])).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    stream.read_to_string(&mut replies).unwrap();
    assert_eq!(replies, ":0\r\n+OK\r\n:0\r\n");
}

#[test]
fn replies_are_those_of_redis_and_messages_follow_their_commit() {
    let cluster = start("pubsub-commit");
    assert_transcript(cluster.standalone_addr(1));
    assert_half_close(cluster.standalone_addr(1));

    let mut subscriber = subscribe(cluster.client(2), "SUBSCRIBE done");
    let [mut worker, mut reader] = [1, 3].map(|node| connect(cluster.standalone_addr(node)));
    for job in 0..10 {
        let lines = match job % 3 {
            0 => format!("SET {job} v; PUBLISH done {job}"),
            1 => format!("MULTI; SETEX {job} 100 v; PUBLISH done {job}; EXEC"),
            _ => format!("MULTI; PUBLISH done {job}; SET {job} v; SET other v; EXEC"),
        };
        worker.send(&commands(lines.split("; "))).unwrap();
        assert_eq!(next(&mut subscriber), format!("message done {job}"));
        assert_eq!(call(&mut reader, &format!("GET {job}")), "v");
        lines.split("; ").for_each(|_| drop(next(&mut worker)));
    }
    assert_eq!(call(&mut worker, "WATCH w; INCR w; MULTI; PUBLISH done watched; EXEC"), "nil");
    assert!(call(&mut worker, "MULTI; PUBLISH done x; NOSUCH; EXEC").starts_with("EXECABORT"));
    assert!(call(&mut worker, "MULTI; SUBSCRIBE x; EXEC").starts_with("EXECABORT"));
    let once = call(&mut worker, "MULTI; SET k v; PUBLISH done x; FLARE.ONCE 1 1 1 EXEC");
    assert!(once.starts_with("ERR FLARE.ONCE cannot wrap"), "{once}");
    let script = "EVAL return(redis.call('publish','done',ARGV[1])) 0";
    let lines = format!("PUBLISH done 0; {script} 1; PUBLISH done 2; {script} 3; PUBLISH done 4");
    assert_eq!(call(&mut worker, &format!("MULTI; {lines}; EXEC")), "0 0 0 0 0");
    (0..5).for_each(|n| assert_eq!(next(&mut subscriber), format!("message done {n}")));
    call(&mut worker, "PUBLISH done last");
    assert_eq!(next(&mut subscriber), "message done last");

    // Only the leader takes the write; the other nodes redirect it.
    let is_redirected = |node| {
        let mut client = connect(cluster.client(node));
        client.send(&commands(["SET k v", "PUBLISH none m"])).unwrap();
        let (write, publish) = (next(&mut client), next(&mut client));
        assert_eq!(write != "OK", publish.starts_with("TRYAGAIN"), "{write}, {publish}");
        write.starts_with("MOVED")
    };
    wait_for("a write is redirected", || (1..=3).any(is_redirected));
}

#[test]
fn messages_reach_every_node_in_order_across_a_split_and_a_failover() {
    let mut cluster = start("pubsub-cluster");
    let mut subscribers = [
        (subscribe(cluster.client(1), "SUBSCRIBE news"), "message"),
        (subscribe(cluster.standalone_addr(2), "SUBSCRIBE news"), "message"),
        (subscribe(cluster.client(3), "PSUBSCRIBE n*"), "pmessage n*"),
    ];
    let mut sharded = [1, 2, 3].map(|node| subscribe(cluster.client(node), "SSUBSCRIBE s"));
    let large = "x".repeat(600_000);
    for (addr, count) in [(cluster.client(3), "1"), (cluster.standalone_addr(1), "3")] {
        let payloads = Vec::from_iter((0..300).map(|n| n.to_string()).chain([large.clone()]));
        let lines =
            Vec::from_iter(payloads.iter().map(|payload| format!("PUBLISH news {payload}")));
        assert_eq!(call(&mut connect(addr), &lines.join("; ")), count);
        for (subscriber, kind) in &mut subscribers {
            let is_next = |payload| next(subscriber) == format!("{kind} news {payload}");
            assert!(payloads.iter().all(is_next));
        }
    }

    let [mut whole, mut local] = [cluster.standalone_addr(3), cluster.client(3)].map(connect);
    for (line, in_cluster, on_node) in [
        ("PUBSUB NUMSUB news s", "news 2 s 0", "news 0 s 0"),
        ("PUBSUB SHARDNUMSUB s", "s 3", "s 1"),
        ("PUBSUB CHANNELS n*", "news", ""),
        ("PUBSUB SHARDCHANNELS", "s", "s"),
        ("PUBSUB NUMPAT", "1", "1"),
    ] {
        assert_eq!([call(&mut whole, line), call(&mut local, line)], [in_cluster, on_node]);
    }
    let list = call(&mut local, "CLIENT LIST TYPE pubsub");
    assert!(
        list.lines().count() == 2 && list.contains("flags=P db=0 sub=0 psub=1 ssub=0"),
        "{list}"
    );
    assert_eq!(info_number(cluster.client(3), "pubsub_clients"), 2);

    cluster.admin(1, "group split 1").unwrap();
    let (leader, _) = cluster.busiest_leader();
    let survivor = leader % 3 + 1;
    cluster.kill(leader);
    assert_eq!(call(&mut connect(cluster.standalone_addr(survivor)), "SPUBLISH s down"), "2");
    cluster.start_node(leader);
    wait_for("the restarted node counts the others' subscribers", || {
        let reply = ask(cluster.standalone_addr(leader), &["PUBSUB", "SHARDNUMSUB", "s"]);
        reply.is_ok_and(|reply| reply.list()[1].integer() == 2)
    });
    assert_eq!(call(&mut connect(cluster.client(leader)), "SPUBLISH s up"), "0");
    for (_, subscriber) in (1..).zip(&mut sharded).filter(|(node, _)| *node != leader) {
        assert_eq!([next(subscriber), next(subscriber)], ["smessage s down", "smessage s up"]);
    }
}

#[test]
fn a_slow_subscriber_is_disconnected_but_an_idle_one_is_not() {
    let cluster = start("pubsub-limits");
    let addr = cluster.client(1);
    let [mut slow, mut fast] = [(); 2].map(|()| subscribe(addr, "SUBSCRIBE c"));
    let (mut publisher, payload) = (connect(addr), "x".repeat(1 << 20));
    let mut sent = 0;
    while info_number(addr, "pubsub_clients_evicted") == 0 {
        assert!(sent < 100, "the subscriber is still connected");
        publisher.call(&["PUBLISH", "c", &payload]).unwrap();
        assert_eq!(fast.receive().unwrap().list()[2].text(), payload);
        sent += 1;
    }
    println!("the slow subscriber was disconnected after {sent} MiB");
    assert!(sent >= 32 && slow.is_closed_soon());
    assert_eq!(info_number(addr, "pubsub_waiting_bytes"), 0);

    assert_eq!(call(&mut publisher, "CONFIG SET timeout 1"), "OK");
    assert!(publisher.is_closed_soon());
    ask(addr, &["PUBLISH", "c", "later"]).unwrap();
    assert_eq!(next(&mut fast), "message c later");
    assert_eq!(ask(addr, &["CLIENT", "KILL", "TYPE", "pubsub"]).unwrap().integer(), 1);
    assert!(fast.is_closed_soon());
}

#[test]
fn no_client_or_script_publishes_on_a_channel_of_sentinel() {
    // Jedis and ioredis listen to the first, go-redis to the first two, and Lettuce to the rest.
    const CHANNELS: &str = "+switch-master +replica-reconf-done +slave +sdown -sdown -odown \
        +sentinel +elected-leader +reset-master +convert-to-slave +role-change fix-slave-config \
        failover-end failover-end-for-timeout";
    const SCRIPT: &str = "EVAL return(redis.call(unpack(ARGV)))";
    let cluster = start("pubsub-sentinel");
    let mut listener = subscribe(cluster.standalone_addr(2), "PSUBSCRIBE *");
    for addr in [cluster.client(1), cluster.standalone_addr(1)] {
        let mut client = connect(addr);
        for (channel, verb) in
            CHANNELS.split(' ').flat_map(|it| [(it, "PUBLISH"), (it, "SPUBLISH")])
        {
            let publish = format!("{verb} {channel} m");
            for lines in [
                publish.clone(),
                format!("MULTI; {publish}; EXEC"),
                format!("{SCRIPT} 0 {publish}"),
                format!("MULTI; {publish}; {SCRIPT} 0 PING; EXEC"),
                format!("MULTI; {SCRIPT} 0 {publish}; EXEC"),
            ] {
                let reply = call(&mut client, &lines);
                assert!(reply.contains("a channel of Sentinel"), "{lines}: {reply}");
            }
        }
        for channel in ["+1", "sentinel", "+switch-master:app"] {
            call(&mut client, &format!("PUBLISH {channel} m"));
            assert_eq!(next(&mut listener), format!("pmessage * {channel} m"));
        }
    }
}
