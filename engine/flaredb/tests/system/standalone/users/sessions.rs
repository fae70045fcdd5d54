//! What open connections may do, and how a change on another node affects them.

use test_support::resp::{Reply, commands, connect, text};
use test_support::wait::wait_for;

use super::{is_error, log_in, set_user};
use crate::support::cluster::Cluster;

#[test]
fn a_change_reaches_the_connections_of_other_nodes() {
    let cluster = Cluster::start_standalone("users-sessions");
    let mut admin = connect(cluster.client(1));
    set_user(&mut admin, "u on >u-secret ~key:* ~q1 ~q2 &a &b* +@all");
    let ports = [2, 3].map(|node| cluster.standalone_addr(node));

    // Some of the leaders are on other nodes than the client.
    let mut client = log_in(ports[0], "u");
    for key in cluster.key_of_each_group() {
        let script = "return{redis.call('incr',KEYS[1]),redis.pcall('set',ARGV[1],1),\
                      redis.acl_check_cmd('get',KEYS[1]),redis.acl_check_cmd('get',ARGV[1])}";
        let reply = client.retry(&["EVAL", script, "1", &key, &format!("{{{key}}}secret")]);
        assert!(is_error(&reply.list()[1], "can't access"), "{reply:?}");
        assert_eq!(reply.list()[2..], [Reply::Integer(1), Reply::Nil]);
    }

    let waits = ["SUBSCRIBE a", "PSUBSCRIBE b*", "BLPOP q1 0", "BLPOP q2 0"];
    let [mut kept, mut dropped, mut served, mut blocked] = waits.map(|line| {
        let mut client = log_in(ports[1], "u");
        client.send(&commands([line])).unwrap();
        client
    });
    [&mut kept, &mut dropped].into_iter().for_each(|client| drop(client.receive().unwrap()));
    let mut watcher = connect(ports[1]);
    wait_for("two clients are blocked", || {
        watcher.run("CLIENT LIST").text().matches("flags=b").count() == 2
    });
    set_user(&mut admin, "u resetchannels &a resetkeys ~q1");
    for line in ["PUBLISH b1 hidden", "PUBLISH a seen", "RPUSH q1 1", "RPUSH q2 2"] {
        watcher.retry(&Vec::from_iter(line.split(' '))).integer();
    }
    assert_eq!(kept.receive().unwrap().list()[2], text("seen"));
    assert_eq!(served.receive().unwrap().list()[1], text("1"));
    assert!(dropped.receive().is_err() && blocked.receive().is_err());
    assert_eq!(watcher.retry(&["LINDEX", "q2", "0"]), text("2"));

    assert_eq!(watcher.run("CLIENT LIST").text().matches(" user=u ").count(), 2);
    assert_eq!(watcher.run("CLIENT KILL USER u TYPE pubsub"), Reply::Integer(1));
    admin.retry(&["ACL", "DELUSER", "u", "nobody"]).integer();
    assert!(client.is_closed_soon() && served.is_closed_soon());
    assert!(is_error(&watcher.run("AUTH u u-secret"), "WRONGPASS"));
}

#[test]
fn queued_commands_stored_replies_and_logins_follow_the_user() {
    let cluster = Cluster::start_single("users-queued");
    let mut admin = connect(cluster.client(1));
    set_user(&mut admin, "u on >u-secret");
    let mut client = log_in(cluster.standalone_addr(1), "u");
    for (before, queued, after, is_executed) in [
        ("~a ~b +@all", "SET b 1", "-incr", true),
        ("~a ~b +@all", "SET b 1", "-set", false),
        ("~a ~b +@all", "SET b 1", "resetkeys ~a", false),
        ("~a &c +@all", "PUBLISH c 1", "resetchannels", false),
        ("~a ~b +@all", "EVAL redis.call('set','b',1) 0", "resetkeys ~a", false),
        ("~* &* +@all", "SET b 1", "resetkeys ~a", false),
        ("~* &* +@all", "EVAL redis.call('set','b',1) 0", ">other", true),
    ] {
        admin.run("DEL a b");
        set_user(&mut admin, &format!("u reset on {before}"));
        client.pipeline(&["MULTI", "SET a 1", queued]);
        set_user(&mut admin, &format!("u {after}"));
        let reply = client.run("EXEC");
        assert_eq!(is_error(&reply, "because of: NOPERM"), !is_executed, "{after}: {reply:?}");
        assert_eq!(admin.run("EXISTS a b"), Reply::Integer(2 * i64::from(is_executed)));
    }

    // The session of another user does not return that user's reply.
    set_user(&mut admin, "u reset on >u-secret ~{s}own +@all");
    let once = format!("FLARE.ONCE {} 1 1", admin.run("FLARE.SESSION OPEN").integer());
    admin.run("SET {s}other secret");
    assert_eq!(admin.run(&format!("{once} GETDEL {{s}}other")), text("secret"));
    let twice = [(); 2].map(|()| format!("{once} INCR {{s}}own"));
    assert_eq!(client.pipeline(&twice), [Reply::Integer(1), Reply::Integer(1)]);

    let lines = ["ACL WHOAMI", "RESET", "HELLO 2 AUTH u wrong", "ACL WHOAMI", "ACL LOG 1"];
    let replies = client.pipeline(&lines);
    assert_eq!([&replies[0], &replies[3]], [&text("u"), &text("default")]);
    assert_eq!(replies[4].list()[0].field("reason"), Some(&text("auth")));
    assert!(!format!("{replies:?}").contains("wrong"));
    let lines = ["HELLO 2 AUTH u u-secret", "ACL SETUSER u -get", "GET {s}own", "ACL DELUSER u"];
    let replies = client.pipeline(&lines);
    assert!(is_error(&replies[2], "NOPERM") && replies[3] == Reply::Integer(1), "{replies:?}");
    assert!(client.is_closed_soon());
}
