//! A revocation holds on nodes that were down, were cut off or cannot write to their disk.

use std::time::Duration;

use test_support::hanging_disk::HangingDisk;
use test_support::resp::{Reply, ask, commands, connect, text};
use test_support::wait::wait_for;

use super::{is_error, log_in, set_user, wait_until_stored};
use crate::support::cluster::Cluster;

fn with_all_rights(user: &str) -> String {
    format!("{user} reset on >{user}-secret ~* &* +@all")
}

#[test]
fn a_starting_node_closes_the_logins_whose_revocation_it_missed() {
    let mut cluster = Cluster::start_standalone("users-missed");
    let mut admin = connect(cluster.client(1));
    for user in ["deleted", "off", "rotated", "limited"] {
        set_user(&mut admin, &with_all_rights(user));
    }
    wait_until_stored(&cluster, 3, "limited");
    cluster.kill(3);
    admin.retry(&["ACL", "DELUSER", "deleted"]).integer();
    for rules in ["off off", "rotated resetpass >new", "limited -monitor resetkeys resetchannels"] {
        set_user(&mut admin, rules);
    }
    (1..=2).for_each(|node| cluster.kill(node));
    cluster.start_node(3);

    let uses = ["MONITOR", "SUBSCRIBE c", "BLPOP q 0", "MULTI", "PING"];
    let [mut limited, mut revoked @ ..] = ["limited", "deleted", "off", "rotated"].map(|user| {
        uses.map(|line| {
            let mut client = log_in(cluster.standalone_addr(3), user);
            client.send(&commands([line])).unwrap();
            client
        })
    });
    for (client, line) in limited.iter_mut().zip(&uses[..3]) {
        let reply = client.receive().unwrap();
        assert!(is_error(&reply, "not confirmed"), "{line}: {reply:?}");
    }
    cluster.start_node(1);
    assert!(revoked.iter_mut().flatten().all(|client| client.is_closed_soon()));
    for (client, line) in limited.iter_mut().zip(&uses[..3]) {
        assert!(is_error(&client.retry(&Vec::from_iter(line.split(' '))), "NOPERM"), "{line}");
    }
}

#[test]
fn a_node_that_was_cut_off_checks_its_logins_again() {
    let mut cluster = Cluster::start_standalone("users-cut-off");
    let [mut off, mut kept] = ["off", "kept"].map(|user| {
        set_user(&mut connect(cluster.client(3)), &with_all_rights(user));
        log_in(cluster.client(3), user)
    });
    (1..=2).for_each(|node| cluster.kill(node));
    // The node has noticed that it is alone by the time this fails.
    assert!(is_error(&kept.run("ACL DELUSER nobody"), "CLUSTERDOWN"));
    cluster.process(3).pause();
    (1..=2).for_each(|node| cluster.start_node(node));
    set_user(&mut log_in(cluster.client(1), "kept"), "off off");
    cluster.process(3).resume();
    assert!(off.is_closed_soon());
    assert_eq!(kept.run("ACL WHOAMI"), text("kept"));
}

#[test]
fn monitor_ends_with_any_revocation_even_if_its_output_is_unread() {
    let cluster = Cluster::start_single("users-monitor");
    let (addr, mut admin) = (cluster.standalone_addr(1), connect(cluster.client(1)));
    set_user(&mut admin, "other on >other-secret +monitor");
    let mut kept = log_in(addr, "other");
    assert_eq!(kept.run("MONITOR"), text("OK"));
    for rule in ["-monitor", "off", "resetpass", "resetkeys", "resetchannels"] {
        set_user(&mut admin, &with_all_rights("u"));
        let [mut plain, mut switched] = [(); 2].map(|()| log_in(addr, "u"));
        switched.pipeline(&["MONITOR", "AUTH other other-secret"]);
        assert_eq!(plain.run("MONITOR"), text("OK"));
        set_user(&mut admin, &format!("u {rule}"));
        assert!(plain.is_closed_soon() && switched.is_closed_soon(), "{rule}");
    }
    admin.run("ECHO last");
    while !kept.receive().unwrap().text().contains("last") {}
    drop(kept);

    set_user(&mut admin, &with_all_rights("u"));
    let mut unread = log_in(addr, "u");
    assert_eq!(unread.run("MONITOR"), text("OK"));
    // Each byte is shown as four, which fills the socket's buffers.
    let line = format!("ECHO {}", "\x01".repeat(256 << 10));
    (0..6).for_each(|_| drop(admin.run(&line)));
    set_user(&mut admin, "u -monitor");
    wait_for("the socket is closed", || unread.send(b"\r\n").is_err());
}

#[test]
fn a_follower_whose_disk_hangs_enforces_every_change() {
    let mut cluster = Cluster::prepare("users-hung").with_standalone();
    let Some(mut disk) = HangingDisk::mount(&cluster.data(3)) else { return };
    cluster.start_all();
    let mut admin = connect(cluster.client(1));
    set_user(&mut admin, &with_all_rights("u"));
    ask(cluster.client(3), &["FLARE.ADMIN", "DRAIN", "ON"]).unwrap();
    wait_for("node 3 leads no group", || {
        cluster.groups(3).unwrap().values().all(|group| matches!(group.leader, 1 | 2))
    });
    let mut client = log_in(cluster.standalone_addr(3), "u");

    disk.hang();
    set_user(&mut admin, "first on");
    admin.retry(&["ACL", "DELUSER", "u"]).integer();
    let mut local = connect(cluster.standalone_addr(3));
    let reply = local.run("AUTH u u-secret");
    assert!(is_error(&reply, "WRONGPASS"), "{reply:?}");
    assert!(client.is_closed_soon());
    local.retry(&["ACL", "DELUSER", "first"]).integer();
    assert_eq!(admin.run("ACL GETUSER first"), Reply::Nil);
}

/// Returns false if core 2 has written to the disk too, so that no core could serve the user.
fn delete_user_while_core_0_blocks() -> bool {
    let mut cluster = Cluster::prepare("users-blocked").with_standalone();
    // Group 1 and its users are on core 1, and the key `c` is on core 0.
    cluster.layout.cores = 3;
    let Some(mut disk) = HangingDisk::mount(&cluster.data(3)) else { return true };
    (1..=2).for_each(|node| cluster.start_node(node));
    cluster.start_with(3, &["--log-sync", "blocking"]);
    cluster.wait_until_ready();
    let mut admin = connect(cluster.standalone_addr(1));
    set_user(&mut admin, &with_all_rights("u"));
    ask(cluster.client(3), &["FLARE.ADMIN", "DRAIN", "ON"]).unwrap();
    wait_for("node 3 leads no group", || {
        cluster.groups(3).unwrap().values().all(|group| matches!(group.leader, 1 | 2))
    });
    let mut clients = [(); 48].map(|()| log_in(cluster.client(3), "u"));
    clients.iter_mut().for_each(|client| assert_eq!(client.retry(&["ACL", "WHOAMI"]), text("u")));
    // Core 2 would block too if it had yet to finish the writes of the drain.
    std::thread::sleep(Duration::from_secs(3));

    disk.hang();
    assert_eq!(admin.retry(&["SET", "c", "1"]), text("OK"));
    set_user(&mut admin, "first on");
    admin.retry(&["ACL", "DELUSER", "u"]).integer();
    let (sender, pongs) = std::sync::mpsc::channel();
    let has_replied = std::thread::scope(|scope| {
        for client in &mut clients {
            let sender = sender.clone();
            scope.spawn(move || {
                client.send(b"PING\r\nACL WHOAMI\r\n").unwrap();
                sender.send(client.receive().ok()).unwrap();
                assert_ne!(client.receive().ok(), Some(text("u")));
            });
        }
        // The clients of the other cores get no reply until the disk recovers.
        let first = pongs.recv_timeout(Duration::from_secs(5));
        drop(disk);
        first == Ok(Some(text("PONG")))
    });
    assert!(clients.iter_mut().all(|client| client.is_closed_soon()));
    has_replied
}

#[test]
fn no_core_serves_a_deleted_user_while_core_0_blocks_on_its_disk() {
    assert!((0..10).any(|_| delete_user_while_core_0_blocks()), "core 2 never replies");
}
