//! Adds and removes nodes and replicas under load, through `flaredb admin`.

use std::process::Stdio;
use std::thread;
use std::time::Duration;

use test_support::resp::{Reply, ask};
use test_support::settings::{scaled, seed};
use test_support::wait::wait_for;

use crate::support::background::Background;
use crate::support::chaos::nemesis::{Fault, Nemesis};
use crate::support::chaos::worker::Load;
use crate::support::client::ClusterClient;
use crate::support::cluster::Cluster;
use crate::support::node::{attribute, wait_until_up};
use crate::support::tools::{admin, command_at};

/// Starts a client whose increments must each be acknowledged and applied once. It counts them.
fn start_increments(cluster: &Cluster) -> Background<i64> {
    let mut client = ClusterClient::new(&cluster.layout.clients);
    Background::start(move |count: &mut i64, _| {
        let key = format!("steady-{}", *count % 97);
        assert_eq!(client.run(&["INCR", &key]).integer(), *count / 97 + 1, "{key}");
        *count += 1;
        thread::sleep(Duration::from_millis(2));
    })
}

/// The voters of a group as a node reports them.
fn voters(cluster: &Cluster, node: usize, group: u64) -> Option<String> {
    let reply = ask(cluster.client(node), &["FLARE.ADMIN", "STATUS", &group.to_string()]).ok()?;
    let Reply::Text(text) = reply else { return None };
    attribute(&text, ' ', "voters").map(str::to_owned)
}

fn wait_for_voters(cluster: &Cluster, nodes: &[usize], expected: &str) {
    wait_for(&format!("all groups have the voters {expected}"), || {
        nodes.iter().all(|node| {
            (1..=6).all(|group| voters(cluster, *node, group).as_deref() == Some(expected))
        })
    });
}

/// Waits until each of `nodes` lists exactly these nodes, and reports a leader for every slot.
fn wait_for_map(cluster: &Cluster, nodes: &[usize]) {
    wait_for(&format!("{nodes:?} own all slots"), || {
        nodes.iter().all(|node| {
            let text = |words: &[&str]| match ask(cluster.client(*node), words) {
                Ok(Reply::Text(text)) => text,
                _ => String::new(),
            };
            let listed = text(&["CLUSTER", "NODES"]);
            let named = |node: &usize| listed.contains(&format!("{}@", cluster.client(*node)));
            listed.lines().count() == nodes.len()
                && nodes.iter().all(named)
                && text(&["CLUSTER", "INFO"]).contains("cluster_state:ok")
        })
    });
}

#[test]
fn three_nodes_become_four_and_three_again_under_load() {
    let mut cluster = Cluster::start_small("three-four-three");
    assert_eq!(cluster.start_joiner(), 4);
    let increments = start_increments(&cluster);
    let load = Load::start(&cluster, 3431, 6);
    let (peer, client) = (cluster.peer(4), cluster.client(4));
    let add = cluster.add_command(4);
    let wrong = cluster.admin(1, &format!("node add 4 --peer {client} --client {client}"));
    assert!(wrong.unwrap_err().contains(&format!("use --peer {peer}")));
    cluster.admin(1, &add).unwrap();
    cluster.admin(2, &add).unwrap();
    wait_for_map(&cluster, &[1, 2, 3, 4]);
    println!("{}", cluster.admin(1, "group add-replica all 4").unwrap());
    wait_for_voters(&cluster, &[1, 2, 3, 4], "1,2,3,4");
    let again = cluster.admin(3, "group add-replica all 4").unwrap();
    assert_eq!(again, "done: 6 groups have the requested placement\n", "a repeat has no steps");
    // The balancer moves leaders to the new node.
    wait_for("the new node leads", || {
        let groups = cluster.groups(4).unwrap_or_default();
        groups.values().any(|group| group.leader == 4)
    });
    println!("{}", cluster.admin(4, "node drain 3 --leaders-only").unwrap());
    let unwilling = cluster.admin(1, "group transfer 1 3").unwrap_err();
    assert!(unwilling.contains("node 3 cannot accept leadership"), "{unwilling}");
    println!("{}", cluster.admin(4, "group remove-replica all 3").unwrap());
    wait_for_voters(&cluster, &[1, 2, 4], "1,2,4");
    let held = cluster.admin(1, "node remove 1").unwrap_err();
    assert!(held.contains("node 1 holds replicas of 6 groups; drain it first"), "{held}");
    println!("{}", cluster.admin(1, "node remove 3").unwrap());
    wait_for_map(&cluster, &[1, 2, 4]);
    // Node 3 redirects its clients for as long as it runs.
    assert!(increments.stop() > 0, "there was no load");
    cluster.kill(3);
    load.verify();
    // The membership survives a restart.
    for node in [1, 2, 4] {
        cluster.kill(node);
        cluster.start_node(node);
    }
    wait_for_map(&cluster, &[1, 2, 4]);
    wait_for_voters(&cluster, &[1, 2, 4], "1,2,4");
}

/// Tries an admin command up to 20 times, rotating through these nodes. A retry resumes its work.
fn retry_admin(cluster: &Cluster, by: &[usize], words: &str) -> String {
    let mut errors = Vec::new();
    for by in by.iter().cycle().take(20) {
        match cluster.admin(*by, words) {
            Ok(text) => return text,
            Err(text) => errors.push(text),
        }
        thread::sleep(Duration::from_millis(200));
    }
    panic!("`{words}` keeps failing: {errors:#?}");
}

/// Writes enough that a joining node needs snapshots.
fn fill(cluster: &Cluster) {
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let value = "x".repeat(4096);
    for n in 0..300 {
        assert_eq!(client.run(&["SET", &format!("fill-{n}"), &value]).text(), "OK");
    }
}

fn assert_filled(cluster: &Cluster) {
    let mut client = ClusterClient::new(&cluster.layout.clients);
    for n in 0..300 {
        assert_eq!(client.retry(&["GET", &format!("fill-{n}")]).text(), "x".repeat(4096), "{n}");
    }
}

#[test]
fn a_replacement_is_finished_whoever_is_killed_in_the_midst_of_it() {
    let mut cluster = Cluster::start_small("killed-midway");
    cluster.start_joiner();
    retry_admin(&cluster, &[1], &cluster.add_command(4));
    fill(&cluster);
    let load = Load::start(&cluster, 77, 4);
    // Each round kills a node and the admin command, at a later point of the replacement.
    for (round, killed) in [4usize, 1, 2, 4].into_iter().enumerate() {
        let (old, new) = if round % 2 == 0 { (3, 4) } else { (4, 3) };
        let words = format!("node replace {old} {new} --timeout 3s");
        let mut command = command_at(cluster.client(1), "admin", &Vec::from_iter(words.split(' ')));
        let mut tool = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        thread::sleep(Duration::from_millis(60 + 140 * round as u64));
        println!("round {round}: node {killed} and the admin command are killed");
        cluster.kill(killed);
        tool.kill().unwrap();
        // The command may have finished before the kill.
        let _ = tool.wait();
        cluster.start_node(killed);
        println!("{}", retry_admin(&cluster, &[1, 2], &words));
        let expected = if new == 4 { "1,2,4" } else { "1,2,3" };
        wait_for_voters(&cluster, &[1, 2, new], expected);
        let gone = |group| voters(&cluster, old, group).is_none();
        wait_for("the old replicas are gone", || (1..=6).all(gone));
    }
    load.verify();
    assert_filled(&cluster);
}

#[test]
fn who_was_away_when_it_was_removed_drops_its_replicas_when_it_is_back() {
    let mut cluster = Cluster::prepare("removed-away");
    // A shard that learns of the removal must pass it to the other shards of its node.
    (cluster.layout.cores, cluster.layout.segment_bytes) = (2, Some(4 << 20));
    cluster.start_all();
    fill(&cluster);
    cluster.kill(3);
    cluster.prepare_joiner();
    let add = cluster.add_command(4);
    let down = cluster.admin(1, &add).unwrap_err();
    assert!(down.contains("is unreachable"), "{down}");
    cluster.start_node(4);
    retry_admin(&cluster, &[1], &add);
    // Two membership changes run concurrently.
    let both = thread::scope(|scope| {
        let one = scope.spawn(|| retry_admin(&cluster, &[1], "group remove-replica all 3"));
        let other = scope.spawn(|| retry_admin(&cluster, &[2], "group add-replica all 4"));
        [one.join().unwrap(), other.join().unwrap()]
    });
    println!("{both:?}");
    wait_for_voters(&cluster, &[1, 2, 4], "1,2,4");
    cluster.start_node(3);
    wait_for("node 3 holds nothing", || {
        (1..=6).all(|group| voters(&cluster, 3, group).is_none())
            && ask(cluster.client(3), &["PING"]).is_ok()
    });
    // Node 3 rejoins the groups that it was removed from.
    println!("{}", retry_admin(&cluster, &[1], "group add-replica all 3"));
    wait_for_voters(&cluster, &[1, 2, 3, 4], "1,2,3,4");
    let removed = thread::scope(|scope| {
        let one = scope.spawn(|| retry_admin(&cluster, &[1], "group remove-replica all 2"));
        let other = scope.spawn(|| retry_admin(&cluster, &[4], "group remove-replica all 1"));
        [one.join().unwrap(), other.join().unwrap()]
    });
    println!("{removed:?}");
    wait_for_voters(&cluster, &[3, 4], "3,4");
    // Node 4 is drained and removed, and its data survives.
    println!("{}", retry_admin(&cluster, &[2], "node drain 4"));
    wait_for("node 4 holds nothing", || (1..=6).all(|group| voters(&cluster, 4, group).is_none()));
    println!("{}", retry_admin(&cluster, &[1], "node remove 4"));
    wait_for_map(&cluster, &[1, 2, 3]);
    cluster.kill(4);
    assert_filled(&cluster);
}

#[test]
fn a_dead_and_a_live_voter_retire_in_favour_of_former_members() {
    let mut cluster = Cluster::prepare_small("retire-dead").with_groups(1).started();
    for (old, new) in [(2, cluster.add_node()), (3, cluster.add_node())] {
        cluster.retry_admin(1, &format!("group add-replica 1 {new}"));
        cluster.retry_admin(1, "group transfer 1 1");
        cluster.retry_admin(1, &format!("group remove-replica 1 {old}"));
    }
    cluster.kill(5);
    println!("{}", cluster.admin(1, "node retire 4 5 --timeout 20s").unwrap());
    wait_for("the first voters", || voters(&cluster, 1, 1).as_deref() == Some("1,2,3"));
    wait_for_map(&cluster, &[1, 2, 3]);
}

/// A node that lost its disk has forgotten its votes and entries, so it must not vote.
#[test]
fn a_node_that_lost_its_disk_holds_nothing_until_it_is_added_again() {
    let mut cluster = Cluster::start_small("lost-disk");
    fill(&cluster);
    cluster.wipe(3);
    cluster.start_with(3, &["--join"]);
    wait_until_up(cluster.client(3));
    let load = Load::start(&cluster, 3, 4);
    // The leaders keep sending to it meanwhile.
    thread::sleep(Duration::from_secs(3));
    assert!((1..=6).all(|group| voters(&cluster, 3, group).is_none()));
    println!("{}", retry_admin(&cluster, &[1, 2], "group add-replica all 3"));
    wait_for_voters(&cluster, &[1, 2, 3], "1,2,3");
    load.verify();
    cluster.kill(1);
    assert_filled(&cluster);
}

#[test]
fn a_group_that_is_destroyed_and_made_anew_has_nothing_of_the_old_one() {
    let mut cluster = Cluster::start_small("made-anew");
    let mut client = ClusterClient::new(&cluster.layout.clients);
    let key = cluster.key_of(6);
    for n in 1..=50 {
        assert_eq!(client.run(&["INCR", &key]), Reply::Integer(n));
    }
    let sure = cluster.admin(1, "group destroy 6").unwrap_err();
    assert!(sure.contains("--yes"), "{sure}");
    // Node 3 misses the destruction.
    cluster.kill(3);
    let silent = cluster.admin(1, "group destroy 6 --yes").unwrap_err();
    assert!(silent.contains("is unreachable"), "{silent}");
    assert!(voters(&cluster, 1, 6).is_none() && voters(&cluster, 2, 6).is_none());
    let unsure = cluster.admin(1, "group create 6 --on 1,2,3").unwrap_err();
    assert!(unsure.contains("node 3 is unreachable"), "{unsure}");
    for node in [1, 2] {
        cluster.kill(node);
        cluster.start_node(node);
    }
    cluster.start_node(3);
    (1..=3).for_each(|node| wait_until_up(cluster.client(node)));
    let is_up = |node| ask(cluster.client(node), &["PING"]).is_ok();
    wait_for("no node has the group", || {
        (1..=3).all(|node| is_up(node) && voters(&cluster, node, 6).is_none())
    });
    println!("{}", retry_admin(&cluster, &[2], "group create 6 --on 1,2,3"));
    cluster.wait_until_ready();
    let mut client = ClusterClient::new(&cluster.layout.clients);
    assert_eq!(client.retry(&["GET", &key]), Reply::Nil);
    assert_eq!(client.run(&["INCR", &key]), Reply::Integer(1));
    let there = cluster.admin(1, "group create 6 --on 1,2").unwrap_err();
    assert!(there.contains("already exists"), "{there}");
    let status = cluster.admin(3, "status").unwrap();
    assert!(status.lines().any(|line| line.starts_with("6.1 ")), "{status}");
    for node in 1..=3 {
        cluster.kill(node);
        cluster.start_node(node);
    }
    cluster.wait_until_ready();
    let mut client = ClusterClient::new(&cluster.layout.clients);
    assert_eq!(client.run(&["INCR", &key]), Reply::Integer(2));
}

#[test]
fn leaders_spread_again_and_are_handed_over_before_a_node_ends() {
    let mut cluster = Cluster::start_small("spread");
    cluster.kill(1);
    wait_for("the others lead all", || cluster.leader_counts(&[2, 3]).iter().sum::<usize>() == 6);
    cluster.start_node(1);
    wait_for("leaders are spread", || cluster.leader_counts(&[2, 1, 3]) == [2, 2, 2]);
    let before = cluster.total("elections_won");
    thread::sleep(Duration::from_secs(3));
    assert_eq!(cluster.total("elections_won"), before, "balanced leaders do not move");
    // A node that shuts down transfers its leaders, so no election timeout is needed.
    let load = Load::start(&cluster, 5, 2);
    cluster.process(1).terminate();
    let led: usize = cluster.leader_counts(&[2, 3]).iter().sum();
    assert_eq!(led, 6, "a group has no leader");
    cluster.start_node(1);
    cluster.wait_until_ready();
    load.verify();
    // A drained node leads nothing, and accepts a transfer once the drain is undone.
    println!("{}", cluster.admin(2, "node drain 2 --leaders-only").unwrap());
    assert_eq!(cluster.leader_counts(&[2])[0], 0);
    cluster.admin(2, "node drain 2 --undo").unwrap();
    println!("{}", cluster.admin(3, "group transfer 4 2").unwrap());
    let room = cluster.admin(3, "node drain 2").unwrap_err();
    assert!(room.contains("no node is available to take"), "{room}");
    assert!(!room.contains("draining is on"), "the drain started before its refusal: {room}");
    assert!(cluster.leader_counts(&[2])[0] > 0);
}

#[test]
fn members_change_while_nodes_are_killed_and_paused() {
    let seed = seed(1);
    let mut cluster = Cluster::start_small("restless");
    cluster.start_joiner();
    retry_admin(&cluster, &[1], &cluster.add_command(4));
    let load = Load::start(&cluster, seed, 6);
    let clients = cluster.layout.clients.clone();
    let changes = Background::start(move |results: &mut Vec<bool>, turn| {
        let lines = ["node replace 3 4", "node replace 4 3", "node drain 1 --leaders-only"];
        let line = format!("{} --timeout 3s", lines[turn as usize % 3]);
        results.push(admin(clients[turn as usize % 4], &line).is_ok());
        // A failed command is not repeated, so the next one finds its change half done.
        let _ = admin(clients[3], "node drain 1 --undo");
    });
    let plan = &[Fault::Kill, Fault::PauseTwo, Fault::KillPaused, Fault::KillDuringPause];
    let mut nemesis = Nemesis::new(seed, load.shared().began, plan);
    for _ in 0..scaled(plan.len()) {
        nemesis.strike(&mut cluster);
    }
    println!("commands that succeeded: {:?}; faults: {}", changes.stop(), nemesis.summary());
    retry_admin(&cluster, &[1, 2, 4], "node replace 4 3");
    retry_admin(&cluster, &[1, 2, 4], "group remove-replica all 4");
    wait_for_voters(&cluster, &[1, 2, 3], "1,2,3");
    cluster.wait_until_ready();
    load.verify();
}
