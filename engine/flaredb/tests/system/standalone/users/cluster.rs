//! The users under contention, failures and changes of their home group.

use std::time::Duration;

use test_support::resp::{Reply, ask, command, connect, text};
use test_support::wait::wait_for;

use super::{is_error, log_in, set_user, wait_until_stored};
use crate::support::cluster::Cluster;
use crate::support::files::{offset_of, paths_below};
use crate::support::node::wait_until_up;

/// The group that stores the users if group 1 is gone.
const SECOND_HOME: u64 = 20_000;

/// Starts a node, and asserts that the default user never gets at the data.
fn start_closed(cluster: &mut Cluster, node: usize) {
    cluster.start_node(node);
    wait_for("the node asks for a password", || {
        let Ok(reply) = ask(cluster.standalone_addr(node), &["GET", "k"]) else { return false };
        assert!(is_error(&reply, "NOAUTH") || is_error(&reply, "not confirmed"), "{reply:?}");
        is_error(&reply, "NOAUTH")
    });
}

fn list(cluster: &Cluster, node: usize) -> Reply {
    log_in(cluster.client(node), "admin").retry(&["ACL", "LIST"])
}

#[test]
fn contending_clients_lose_no_change_in_a_large_table() {
    const USERS: usize = 500;
    let cluster = Cluster::start_standalone("users-contention");
    set_user(&mut connect(cluster.client(1)), "shared");
    // The changes that wait on one node are committed together.
    std::thread::scope(|scope| {
        for first in (0..USERS).step_by(4) {
            let mut client = connect(cluster.client(1));
            let rules = (first..first + 4).map(|n| format!("u{n} on >{n} ~{n}:* +@read"));
            scope.spawn(move || rules.for_each(|rules| set_user(&mut client, &rules)));
        }
    });
    std::thread::scope(|scope| {
        for id in 0..8 {
            let [mut client, mut other] = [id, id + 1].map(|n| connect(cluster.client(1 + n % 3)));
            scope.spawn(move || {
                for n in 0..5 {
                    set_user(&mut client, &format!("shared +get ~{id}:{n}"));
                    let line = format!("ACL DRYRUN shared GET {id}:{n}");
                    assert_eq!(other.run(&line), text("OK"));
                }
            });
        }
    });
    for mut client in [1, 2, 3].map(|node| connect(cluster.client(node))) {
        assert_eq!(client.run("ACL USERS").list().len(), USERS + 2);
        let shared = client.run("ACL GETUSER shared");
        assert_eq!(shared.field("keys").unwrap().text().split(' ').count(), 8 * 5);
    }
}

#[test]
fn users_survive_failover_restarts_and_a_wiped_node() {
    let mut cluster = Cluster::start_standalone("users-failures");
    let leader = cluster.groups(1).unwrap()[&1].leader as usize;
    let (second, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    set_user(&mut connect(cluster.client(leader)), "admin on >admin-secret ~* &* +@all");
    let mut admin = log_in(cluster.standalone_addr(second), "admin");
    assert_eq!(admin.retry(&["SET", "k", "v"]), text("OK"));

    // The old leader misses the change.
    wait_until_stored(&cluster, leader, "admin");
    cluster.kill(leader);
    set_user(&mut admin, "default off");
    let users = list(&cluster, third);
    [second, third].into_iter().for_each(|node| cluster.kill(node));
    cluster.start_node(leader);
    let mut stale = log_in(cluster.standalone_addr(leader), "admin");
    assert!(stale.run("FLARE.ADMIN ME").text().starts_with("node="));
    let mut default = connect(cluster.standalone_addr(leader));
    assert_eq!(default.run("PING"), text("PONG"));
    for line in ["GET k", "KEYS *", "SUBSCRIBE c", "ACL LIST", "FLARE.ADMIN PART 1 1 0"] {
        assert!(is_error(&default.run(line), "not confirmed"), "{line}");
    }
    [second, third].into_iter().for_each(|node| start_closed(&mut cluster, node));
    assert_eq!(stale.retry(&["GET", "k"]), text("v"));
    assert!(is_error(&default.run("GET k"), "NOAUTH"));

    let files = paths_below(&cluster.data(third));
    let is_stored = |text| files.iter().any(|file| offset_of(file, text).is_some());
    assert!(is_stored("on #") && !is_stored("-secret"));
    cluster.wipe(third);
    start_closed(&mut cluster, third);
    (1..=3).for_each(|node| assert_eq!(list(&cluster, node), users));
}

#[test]
fn a_node_that_shuts_down_changes_users_until_it_takes_no_more_commands() {
    let mut cluster = Cluster::start_standalone("users-shutdown");
    set_user(&mut connect(cluster.client(1)), "first");
    let mut names = (0..).map(|number| format!("u{number}"));
    // On a busy machine, the node may close its connections before any change arrives.
    wait_for("a change is served during a shutdown", || {
        cluster.wait_until_each_node_leads();
        let mut clients = [(); 20].map(|()| connect(cluster.client(1)));
        clients.iter_mut().for_each(|client| _ = client.retry(&["ACL", "WHOAMI"]));
        cluster.process(1).signal(libc::SIGTERM);
        wait_for("the shutdown begins", || cluster.process(1).output().contains("shutting down"));
        let sent = Vec::from_iter(clients.iter_mut().zip(&mut names).map(|(client, name)| {
            // If this fails, so does the read of the reply.
            let _ = client.send(&command(&["ACL", "SETUSER", &name]));
            std::thread::sleep(Duration::from_millis(10));
            (client, name)
        }));
        let mut served = Vec::new();
        for (client, name) in sent {
            let Ok(reply) = client.receive() else { continue };
            if !is_error(&reply, "CLUSTERDOWN") && !is_error(&reply, "UNCERTAIN") {
                assert_eq!(reply, text("OK"));
                served.push(text(&name));
            }
        }
        assert!(cluster.process(1).wait().success());
        let users = connect(cluster.client(2)).retry(&["ACL", "USERS"]);
        assert!(served.iter().all(|name| users.list().contains(name)), "{users:?}");
        cluster.start_node(1);
        cluster.wait_until_ready();
        !served.is_empty()
    });
}

#[test]
fn users_survive_the_split_merge_and_destruction_of_their_group() {
    let mut cluster = Cluster::start_standalone("users-home");
    let mut admin = connect(cluster.client(2));
    set_user(&mut admin, "admin on >admin-secret ~* &* +@all");
    cluster.admin(1, "group split 1").unwrap();
    assert!(cluster.admin(1, "group merge 1 2").unwrap().contains("stays without slots"));
    set_user(&mut admin, "merged on");

    cluster.admin(1, "group destroy 1 --yes").unwrap();
    cluster.kill(3);
    cluster.start_node(3);
    assert_eq!(list(&cluster, 3).list().len(), 3);
    cluster.admin(1, "group create 20000 --on 1,2").unwrap();
    set_user(&mut connect(cluster.client(3)), "moved on");
    for node in 1..=3 {
        let names = ["admin", "default", "merged", "moved"].map(text);
        assert_eq!(connect(cluster.client(node)).retry(&["ACL", "USERS"]).list(), names);
    }
}

#[test]
fn the_first_users_need_no_group_1() {
    let cluster = Cluster::start_standalone("users-merged");
    cluster.admin(1, "group merge 1 2").unwrap();
    cluster.admin(1, "group remove-replica 2 1").unwrap();
    // All nodes try to create the new home group at once.
    std::thread::scope(|scope| {
        for node in 1..=3 {
            let mut client = connect(cluster.client(node));
            scope.spawn(move || set_user(&mut client, &format!("u{node}")));
        }
    });
    for node in 1..=3 {
        assert_eq!(connect(cluster.client(node)).run("ACL USERS").list().len(), 4);
    }
    // Node 1 decides between the attempts, although it is no voter of the first group.
    assert_eq!(
        [1, 2, 3].map(|node| cluster.replica(node, SECOND_HOME).is_some()),
        [true, false, true]
    );
}

#[test]
fn a_restarted_node_completes_the_home_group_that_must_confirm_its_users() {
    let mut cluster = Cluster::start_standalone("users-unconfirmed");
    set_user(&mut connect(cluster.client(1)), "admin on >admin-secret +@all");
    wait_until_stored(&cluster, 1, "admin");
    cluster.admin(1, "group merge 1 2").unwrap();
    cluster.admin(1, "group destroy 1 --yes").unwrap();
    assert_eq!(connect(cluster.client(1)).run("FLARE.ADMIN CREATE 20000 1 2 3"), text("ok"));
    cluster.kill(1);
    cluster.start_node(1);
    assert_eq!(list(&cluster, 1).list().len(), 2);
    wait_for("node 2 has a replica", || cluster.replica(2, SECOND_HOME).is_some());
}

#[test]
fn an_interrupted_creation_of_the_home_group_is_completed() {
    for created in [1, 2] {
        let cluster = Cluster::start_standalone(&format!("users-partial-{created}"));
        cluster.admin(1, "group merge 1 2").unwrap();
        let step = |node, step| connect(cluster.client(node)).run(&format!("FLARE.ADMIN {step}"));
        (1..=created).for_each(|node| assert_eq!(step(node, "CREATE 20000 1 2 3"), text("ok")));
        assert!(is_error(&step(1, "CREATE 20000 1 3"), ""));
        wait_for("two voters elect a leader", || {
            created == 1 || (1..=2).any(|node| cluster.replica(node, SECOND_HOME).unwrap().leads)
        });
        set_user(&mut connect(cluster.client(3)), "u");
        wait_for("node 3 is a voter", || {
            cluster
                .replica(3, SECOND_HOME)
                .is_some_and(|it| it.conf.voters.len() == 3 && it.last.0 > 0)
        });
    }
}

#[test]
fn a_cluster_without_users_needs_no_quorum_for_them() {
    let mut cluster = Cluster::start_standalone("users-none");
    wait_for("node 1 knows that there are no users", || cluster.data(1).join("USERS").exists());
    cluster.kill_all();
    cluster.start_node(1);
    wait_until_up(cluster.client(1));
    let mut client = connect(cluster.client(1));
    assert_eq!(client.run("PUBLISH c 1"), Reply::Integer(0));
    let users = client.run("ACL LIST");
    assert_eq!(users.list(), [text("user default on configpass ~* &* +@all")]);

    cluster.start_node(2);
    wait_for("the first change is refused for lack of node 3", || {
        let reply = client.run("ACL SETUSER u");
        assert!(is_error(&reply, "CLUSTERDOWN the users were not changed"), "{reply:?}");
        is_error(&reply, "node 3 is unreachable")
    });
}
