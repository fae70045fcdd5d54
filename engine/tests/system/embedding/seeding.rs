//! Creating groups while a node is down, restoring them from files, and recovering them.

use std::{fs, thread};

use engine::{
    ApplyBatch, ClusterAdmin, ClusterAdminError, Cut, CutReader, LogId, RestoreError, StateMachine,
    write_snapshot_file,
};

use super::database::{count, count_to, start_with, wait_for_counts, with_repair};
use super::faults::{fault, in_memory};
use super::*;

const NEW: GroupId = GroupId(7);

/// Counts the bytes of its commands. Its snapshot consists of that many zeros.
#[derive(Default)]
struct Length {
    bytes: usize,
    unsaved: usize,
    panics: bool,
}

impl StateMachine for Length {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, command, _)) = batch.next_entry() {
            assert!(!self.panics, "a planted fault");
            self.bytes += command.len();
        }
    }

    fn read(&mut self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend(self.digest().to_le_bytes());
    }

    fn digest(&self) -> u64 {
        self.bytes as u64
    }

    fn begin_snapshot(&mut self) -> bool {
        self.unsaved = self.bytes;
        true
    }

    fn snapshot_chunk(&mut self, bytes: usize, chunk: &mut Vec<u8>) -> bool {
        chunk.resize(bytes.min(self.unsaved), 0);
        self.unsaved -= chunk.len();
        self.unsaved > 0
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.bytes += chunk.len();
        if chunk.contains(&1) { Err(RestoreError("expected zeros")) } else { Ok(()) }
    }
}

fn start() -> Cluster {
    Cluster::new(|_, builder| builder.state_machine(|_| Box::<Length>::default()))
}

fn admin(cluster: &Cluster, node: u64) -> ClusterAdmin {
    cluster.client(node).cluster_admin(TIMEOUT)
}

fn save(dir: &TempDir, chunk: Vec<u8>) -> PathBuf {
    let path = dir.path().join(chunk.len().to_string());
    write_snapshot_file(&path, GROUP, LogId::default(), [Ok(chunk)]).unwrap();
    path
}

fn wait_for_length(cluster: &Cluster, node: u64, group: GroupId, bytes: u64) {
    let read = || cluster.client(node).read_stale(group, "").wait();
    wait_for("the state", || read().is_ok_and(|reply| reply[..] == bytes.to_le_bytes()));
}

#[test]
fn a_voter_that_was_down_at_the_creation_gets_its_replica() {
    let mut cluster = start();
    cluster.stop(3);
    let impatient = cluster.client(1).cluster_admin(Duration::from_secs(1));
    let refused = impatient.create_group(8, &FOUNDERS[1..]);
    assert!(matches!(refused, Err(ClusterAdminError::Unreachable(_))), "{refused:?}");
    for node in [1, 2] {
        assert_eq!(admin(&cluster, node).create_group(NEW.number(), &FOUNDERS).unwrap(), NEW);
        cluster.client(node).write(NEW, "x").wait().unwrap();
    }
    cluster.restart_all();
    wait_for_length(&cluster, 3, NEW, 2);
}

#[test]
fn one_of_two_contending_restores_wins_and_can_be_repeated() {
    let (cluster, dir) = (start(), temp_dir());
    let sizes: [usize; 2] = [1_500_000, 1_500_001];
    let paths = sizes.map(|bytes| save(&dir, vec![0; bytes]));
    let calls = [0, 1].map(|caller: usize| {
        let (admin, path) = (admin(&cluster, 1 + caller as u64), paths[caller].clone());
        thread::spawn(move || admin.restore_group(NEW, &FOUNDERS, path))
    });
    let winner: usize = match calls.map(|call| call.join().unwrap()) {
        [Ok(NEW), Err(ClusterAdminError::Exists(NEW))] => 0,
        [Err(ClusterAdminError::Exists(NEW)), Ok(NEW)] => 1,
        results => panic!("{results:?}"),
    };
    cluster.client(3).write(NEW, "four").wait().unwrap();
    assert_eq!(admin(&cluster, 3).restore_group(NEW, &FOUNDERS, &paths[winner]).unwrap(), NEW);
    (1..=3).for_each(|node| wait_for_length(&cluster, node, NEW, sizes[winner] as u64 + 4));
}

#[test]
fn an_export_and_a_cut_are_restored_on_other_nodes() {
    let (cluster, dir) = (start(), temp_dir());
    let (admin, mut client) = (admin(&cluster, 1), cluster.client(1));
    admin.restore_group(NEW, &FOUNDERS[1..], save(&dir, vec![0; 2_500_000])).unwrap();
    client.write(NEW, "x").wait().unwrap();
    let [exported, of_cut] = ["export", "cut"].map(|name| dir.path().join(name));
    admin.export_group(NEW, &exported).unwrap();
    let cut = Cut::take(&mut client, TIMEOUT).unwrap();
    let at = cut.groups().iter().find(|at| at.group == NEW).unwrap();
    let mut state = CutReader::new(&cut, &mut client).read(at, Length::default).unwrap();
    at.save(&mut state, &of_cut).unwrap();
    for (group, path) in [(GroupId(8), exported), (GroupId(9), of_cut)] {
        admin.restore_group(group, &FOUNDERS[..1], path).unwrap();
        wait_for_length(&cluster, 1, group, 2_500_001);
    }
}

#[test]
fn a_bad_file_or_an_existing_group_fails_the_restore() {
    let (cluster, dir) = (start(), temp_dir());
    let admin = admin(&cluster, 1);
    let [good, foreign, short] = [vec![0], vec![1; 2], vec![0; 3]].map(|it| save(&dir, it));
    fs::write(&short, fs::read(&short).unwrap().split_last().unwrap().1).unwrap();
    let error = |group, path: &Path| admin.restore_group(group, &FOUNDERS, path).unwrap_err();
    assert!(matches!(error(GROUP, &good), ClusterAdminError::Exists(GROUP)));
    assert!(matches!(error(NEW, &short), ClusterAdminError::File(..)));
    assert!(error(NEW, &foreign).to_string().contains("expected zeros"));
    admin.destroy_group(NEW).unwrap();
    let group = admin.restore_group(NEW, &FOUNDERS, &good).unwrap();
    assert_eq!(Some(group), NEW.next_generation());
    wait_for_length(&cluster, 2, group, 1);
}

#[test]
fn a_recovery_in_memory_resumes_from_its_file() {
    let (mut cluster, dir) = (start(), temp_dir());
    let (admin, path) = (admin(&cluster, 1), dir.path().join("state"));
    for group in [GROUP, NEIGHBOUR] {
        cluster.client(1).write(group, "abc").wait().unwrap();
        wait_for_length(&cluster, 1, group, 3);
    }
    // The state after a call that has crashed once it had destroyed the group.
    admin.export_group(NEIGHBOUR, &path).unwrap();
    admin.destroy_group(NEIGHBOUR).unwrap();
    FOUNDERS[1..].iter().for_each(|node| cluster.nodes.kill(*node));
    let without_file = admin.recover_group(NEIGHBOUR, &FOUNDERS[..1], dir.path().join("other"));
    assert!(matches!(without_file, Err(ClusterAdminError::Destroyed(NEIGHBOUR))));
    for wrong in [path.as_path(), dir.path()] {
        let refused = admin.recover_group(GROUP, &FOUNDERS[..1], wrong);
        assert!(matches!(refused, Err(ClusterAdminError::File(..))), "{refused:?}");
    }
    for group in [NEIGHBOUR, GROUP] {
        let recovery = admin.recover_group(group, &FOUNDERS[..1], &path).unwrap();
        fs::remove_file(&path).unwrap();
        assert_eq!(Some(recovery.group), group.next_generation());
        wait_for_length(&cluster, 1, recovery.group, 3);
    }
}

#[test]
fn a_recovery_keeps_a_file_that_is_newer_than_the_survivor() {
    let (mut cluster, dir) = (start(), temp_dir());
    let [path, other] = ["state", "other"].map(|name| dir.path().join(name));
    for group in [GROUP, NEIGHBOUR] {
        cluster.client(1).write(group, "abc").wait().unwrap();
        wait_for_length(&cluster, 1, group, 3);
    }
    cluster.stop(1);
    // The files of calls that have saved a better survivor, which is then lost too.
    for (group, path) in [(GROUP, &path), (NEIGHBOUR, &other)] {
        wait_for("a write", || cluster.client(2).write(group, "de").wait().is_ok());
        admin(&cluster, 2).export_group(group, path).unwrap();
    }
    let (saved, length) = (fs::read(&path).unwrap(), cluster.client(2).read(GROUP, "").wait());
    FOUNDERS[1..].iter().for_each(|node| cluster.nodes.kill(*node));
    cluster.start(1);

    let admin = admin(&cluster, 1);
    let recover = |group, path: &Path| admin.recover_group(group, &FOUNDERS[..1], path);
    for (group, path) in [(GROUP, &path), (NEIGHBOUR, &other)] {
        let refused = recover(group, path);
        assert!(matches!(refused, Err(ClusterAdminError::File(..))), "{refused:?}");
    }
    assert_eq!(fs::read(&path).unwrap(), saved);

    // The error names both remedies.
    admin.destroy_group(GROUP).unwrap();
    let from_file = recover(GROUP, &path).unwrap().group;
    assert_eq!(cluster.client(1).read(from_file, "").wait().unwrap(), length.unwrap());
    let from_survivor = recover(NEIGHBOUR, &dir.path().join("new")).unwrap().group;
    wait_for_length(&cluster, 1, from_survivor, 3);
}

#[test]
fn a_repeated_recovery_starts_no_second_history_while_the_new_voters_are_down() {
    let (mut cluster, dir) = (start(), temp_dir());
    let (admin, path) = (admin(&cluster, 1), save(&dir, vec![0]));
    admin.destroy_group(GROUP).unwrap();
    let next = admin.recover_group(GROUP, &FOUNDERS[2..], &path).unwrap().group;
    let client = cluster.client(1);
    wait_for("the announcement", || client.view().with_group(next, |it| it.id) == Some(next));
    cluster.nodes.kill(NodeId(3));
    let impatient = client.cluster_admin(Duration::from_secs(3));
    let refused = impatient.recover_group(GROUP, &FOUNDERS[..1], &path);
    assert!(matches!(refused, Err(ClusterAdminError::Unreachable(NodeId(3)))), "{refused:?}");
}

#[test]
fn a_node_that_has_just_started_waits_for_its_peers_to_name_the_generation() {
    let mut cluster = start();
    cluster.stop(3);
    admin(&cluster, 1).create_group(NEW.number(), &FOUNDERS[..2]).unwrap();
    admin(&cluster, 1).destroy_group(NEW).unwrap();
    cluster.start(3);
    let group = admin(&cluster, 3).create_group(NEW.number(), &FOUNDERS[2..]).unwrap();
    assert_eq!(Some(group), NEW.next_generation());
}

#[test]
fn a_restore_succeeds_although_a_minority_has_failed() {
    let cluster = Cluster::new(|node, builder| {
        builder.state_machine(move |_| Box::new(Length { panics: node == 3, ..Length::default() }))
    });
    let (admin, dir) = (admin(&cluster, 1), temp_dir());
    let path = save(&dir, vec![0]);
    admin.restore_group(NEW, &FOUNDERS, &path).unwrap();
    (1..=3).for_each(|node| wait_for_length(&cluster, node, NEW, 1));
    wait_for("a write", || cluster.client(1).write(NEW, "x").wait().is_ok());
    wait_for("the fault", || {
        admin.observe().unwrap()[&NEW].reports.get(&NodeId(3)).is_some_and(|it| it.stopped)
    });
    assert_eq!(admin.restore_group(NEW, &FOUNDERS, &path).unwrap(), NEW);
}

#[test]
fn a_group_on_disk_is_recovered_onto_its_wiped_nodes() {
    let ((mut cluster, databases), dir) = (start_with(3, 1, with_repair), temp_dir());
    count_to(&cluster.client(1), 3);
    wait_for_counts(&databases[1..=3], 3);
    FOUNDERS[1..].iter().for_each(|node| cluster.nodes.kill(*node));
    for node in [2, 3] {
        fs::remove_dir_all(cluster.data(node)).unwrap();
        databases[node as usize].set(GROUP, Default::default());
        cluster.start(node);
    }
    let admin = admin(&cluster, 1);
    let preview = admin.preview_recovery(GROUP).unwrap();
    assert_eq!(admin.recover_group(GROUP, &FOUNDERS, dir.path().join("state")).unwrap(), preview);
    assert_eq!(count(&cluster.client(2)), 3);
    count_to(&cluster.client(2), 4);
    wait_for("the states", || databases[1..=3].iter().all(|it| it.get(preview.group).1 == 4));
    assert_eq!(databases[1].get(GROUP).1, 0, "the old state is deleted");
}

#[test]
fn changing_the_replicas_of_a_stopped_group_fails() {
    let cluster = Cluster::with_size(1, 1, |config| in_memory(1, Engine::builder(config)));
    assert!(cluster.client(1).write(GROUP, "apply").wait().is_err());
    wait_for("the fault", || fault(&cluster, 1));
    let result = admin(&cluster, 1).change_replicas(GROUP, Some(NodeId(1)), None);
    assert!(matches!(result, Err(ClusterAdminError::ReplicaFailed(..))), "{result:?}");
}
