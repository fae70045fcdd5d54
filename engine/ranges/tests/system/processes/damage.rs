//! Flipped bits and failing reads in the databases of running processes.

use std::env;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use ranges::RangeStatus;
use test_support::hosts::Hosts;
use test_support::process::Process;
use test_support::settings::{Rng, seed};
use test_support::wait::wait_for;

use super::bulk::{self, Bulk};
use super::cluster::{Cluster, serve_if_node, take_turn};
use super::workload::Lists;
use super::{Run, data_bytes, settings};

/// Below an election timeout, so the node is slow rather than down.
const PAUSE: Duration = Duration::from_millis(300);

fn tables(database: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(database).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|it| it.extension().is_some_and(|it| it == "table")).collect()
}

fn open(table: &Path) -> Option<(File, u64)> {
    // Compaction may have deleted it.
    let file = File::options().read(true).write(true).open(table).ok()?;
    let bytes = file.metadata().unwrap().len();
    Some((file, bytes))
}

fn flip(file: &File, bit: u64) {
    let mut byte = [0];
    file.read_exact_at(&mut byte, bit / 8).unwrap();
    file.write_all_at(&[byte[0] ^ (1 << (bit % 8))], bit / 8).unwrap();
}

/// Flips one bit in each quarter of each table. Returns the number of tables.
fn flip_bits(database: &Path) -> usize {
    let files = Vec::from_iter(tables(database).iter().filter_map(|table| open(table)));
    for (file, bytes) in &files {
        (0..4).for_each(|quarter| flip(file, bytes * (2 * quarter + 1)));
    }
    files.len()
}

/// Flips a random bit of a random table, and returns that table.
fn flip_any_bit(database: &Path, rng: &mut Rng) -> Option<PathBuf> {
    let mut tables = tables(database);
    let table = tables.swap_remove(rng.below(tables.len() as u64) as usize);
    let (file, bytes) = open(&table).filter(|(_, bytes)| *bytes > 0)?;
    flip(&file, rng.below(8 * bytes));
    Some(table)
}

/// Flips a random bit in the stored values of up to `count` random keys of a range. Returns the
/// tables. A bad block loses all keys between its neighbours, so those must be in the same range.
fn flip_values(
    database: &Path,
    (bulk, range): (&Bulk, &RangeStatus),
    count: u64,
    rng: &mut Rng,
) -> Vec<PathBuf> {
    let is_within = |number: u64| {
        let key = Some(bulk::key(number).into_bytes());
        range.start <= key && (range.end.is_none() || key < range.end)
    };
    let is_inner = |number: &u64| {
        (2..bulk::BATCH_KEYS - 2).contains(&(number % bulk::BATCH_KEYS))
            && is_within(number - 2)
            && is_within(number + 2)
    };
    let mut numbers = Vec::from_iter((0..bulk::key_count()).filter(is_inner));
    let read = |table: PathBuf| Some((open(&table)?.0, fs::read(&table).ok()?, table));
    let (files, mut flipped) =
        (Vec::from_iter(tables(database).into_iter().filter_map(read)), Vec::new());
    for _ in 0..count.min(numbers.len() as u64) {
        let number = numbers.swap_remove(rng.below(numbers.len() as u64) as usize);
        for (file, bytes, table) in &files {
            // The value may still be in memory, or be compressed by chance.
            let Some(at) = memchr::memmem::find(bytes, bulk.value(number)) else { continue };
            // A compaction may have moved it to another level than the rest of its batch.
            let span = 3 * bulk::VALUE_BYTES as usize;
            let near = &bytes[at.saturating_sub(span)..bytes.len().min(at + span)];
            let is_near = |number| memchr::memmem::find(near, bulk.value(number)).is_some();
            if is_near(number - 1) && is_near(number + 1) {
                flip(file, 8 * at as u64 + rng.below(8 * bulk::VALUE_BYTES));
                flipped.push(table.clone());
            }
        }
    }
    flipped
}

impl Run {
    /// Waits until no database has a lost span, and all warnings are about finished repairs.
    fn wait_until_repaired(&self) {
        let is_past = |it: &String| {
            ["was replaced", "has replaced", "had a corrupt"].iter().any(|part| it.contains(part))
        };
        let has_holes = |id: usize| {
            let entries = fs::read_dir(self.cluster.data_dir(id).join("database"));
            entries
                .into_iter()
                .flatten()
                .flatten()
                .any(|it| it.path().extension().is_some_and(|it| it == "damaged"))
        };
        self.cluster.wait_until("all damage is repaired", |status| {
            status.warnings.iter().all(is_past) && !(1..=3).any(has_holes)
        });
    }

    /// Kills a node, calls `meanwhile`, and starts the node again with new clients.
    fn restart(&mut self, id: usize, meanwhile: impl FnOnce(&Cluster)) {
        self.killed = Some(self.cluster.kill(id));
        meanwhile(&self.cluster);
        self.workload.add_clients(&[self.cluster.restart(id, None)]);
    }
}

#[test]
fn a_corrupt_node_is_rebuilt_beside_a_partition_a_split_and_a_restart() {
    serve_if_node();
    let _turn = take_turn();
    let Some(hosts) = Hosts::enter() else { return };
    let cluster = Cluster::start_on(&hosts, format!("scrub_interval_ms = 20000\n{}", settings()));
    let (bulk, mut run) = (Bulk::new(), Run::new(cluster, &Lists::new(), Instant::now()));
    run.load(&bulk);

    run.cluster.wait_until_healthy();
    run.restart(2, |cluster| {
        assert!(flip_bits(&cluster.data_dir(2).join("database")) > 0);
        // The damaged node reaches only one of the others.
        hosts.cut(3, 2);
    });
    bulk.assert_complete(&run.cluster.addresses());
    run.cluster.wait_until("the damage is found", |status| {
        status.warnings.iter().any(|it| it.contains("node 2") && it.contains("corrupt"))
    });
    run.end_phase("damage");

    run.restart(2, |_| hosts.heal());
    run.cluster.admin(&format!("split {}", bulk::key(bulk::key_count() / 3 + 1))).unwrap();
    (0..3).for_each(|_| run.cluster.pause(3, PAUSE));
    wait_for("equal replicas", || run.cluster.admin("check"));
    run.wait_until_repaired();
    run.end_phase("rebuild");

    // The rebuilt replicas are now needed for every quorum.
    run.restart(1, |cluster| bulk.assert_complete(&cluster.addresses()));
    run.delete_and_merge(&bulk);
    wait_for("the space to return", || {
        let bytes = run.cluster.metric("database_bytes");
        if bytes < 3 * data_bytes() / 4 { Ok(()) } else { Err(format!("{bytes} bytes")) }
    });
    assert!(!run.cluster.data_dir(2).join("quarantine/database-2").exists());
    run.finish();
}

#[test]
fn the_nodes_recover_after_the_reads_of_all_disks_have_failed() {
    serve_if_node();
    let _turn = take_turn();
    let Some(strace) = test_support::find("strace") else { return };
    let cluster = Cluster::start(3, format!("scrub_interval_ms = 1000\n{}", settings()));
    let (bulk, mut run) = (Bulk::new(), Run::new(cluster, &Lists::new(), Instant::now()));
    run.load(&bulk);
    run.cluster.wait_until_healthy();

    let (mut command, dir) = (Command::new(strace), test_support::temp_dir());
    command.args(["-f", "-e", "trace=pread64", "-e", "inject=pread64:error=EIO"]);
    command.args(run.cluster.pids().iter().flat_map(|pid| ["-p".to_owned(), pid.to_string()]));
    let mut tracer = Process::spawn(command, &dir.path().join("strace.log"));
    wait_for("a failed read", || tracer.output().contains("INJECTED") || !tracer.is_running());
    if !tracer.is_running() {
        return test_support::skip(format!("strace is not permitted: {}", tracer.output()));
    }
    let addresses = run.cluster.addresses();
    thread::scope(|scope| {
        // These writes read their old values, so replicas fail to apply them.
        scope.spawn(|| bulk.load(&addresses));
        thread::sleep(Duration::from_secs(2));
        tracer.signal(libc::SIGINT);
        tracer.wait();
    });
    bulk.assert_complete(&addresses);
    // A replica or a file that counted as corrupt would be reported for an hour.
    run.cluster.wait_until_healthy();
    run.finish();
}

/// Calls `damage` in each round, which returns the table of each flip. All data must stay readable.
fn repair_flips(damage: impl Fn(&Cluster, &Bulk, &mut Rng) -> Vec<PathBuf>) {
    let cluster = Cluster::start(3, format!("scrub_interval_ms = 1000\n{}", settings()));
    let (bulk, mut run) = (Bulk::new(), Run::new(cluster, &Lists::new(), Instant::now()));
    run.load(&bulk);
    let mut rng = Rng::new(seed(1));
    let rounds = env::var("TEST_ROUNDS").map_or(1, |rounds| rounds.parse().unwrap());
    for round in 0..rounds {
        // A node waits before it rebuilds a replica again, and keeps only two databases.
        for id in (1..=3).filter(|_| round > 0) {
            run.restart(id, |cluster| {
                drop(fs::remove_dir_all(cluster.data_dir(id).join("quarantine")))
            });
            run.wait_until_repaired();
            run.end_phase("restart");
        }
        run.wait_until_repaired();
        let flipped = damage(&run.cluster, &bulk, &mut rng);
        println!("round {round}: {} flips", flipped.len());
        assert!(!flipped.is_empty());
        let is_set_aside =
            |it: &PathBuf| it.ancestors().nth(2).unwrap().join("quarantine").exists();
        wait_for("the damaged files to go", || {
            bulk.assert_complete(&run.cluster.addresses());
            flipped.iter().all(|it| !it.exists() || is_set_aside(it))
        });
        run.wait_until_repaired();
        wait_for("equal replicas", || run.cluster.admin("check"));
        run.end_phase("flips");
    }
    run.finish();
}

/// Returns the databases of the nodes in a random order.
fn shuffled_databases(cluster: &Cluster, rng: &mut Rng) -> [PathBuf; 3] {
    let (first, step) = (rng.below(3) as usize, 1 + rng.below(2) as usize);
    [0, 1, 2].map(|place| cluster.data_dir(1 + (first + place * step) % 3).join("database"))
}

#[test]
fn flips_anywhere_on_two_running_nodes_are_repaired() {
    serve_if_node();
    let _turn = take_turn();
    repair_flips(|cluster, _, rng| {
        let counts = [1 + rng.below(4), 1 + rng.below(400)];
        let databases = shuffled_databases(cluster, rng);
        let flips =
            databases.iter().zip(counts).flat_map(|(it, count)| (0..count).map(move |_| it));
        flips.filter_map(|database| flip_any_bit(database, rng)).collect()
    });
}

#[test]
fn flips_on_all_running_nodes_are_repaired_if_each_range_keeps_a_replica() {
    serve_if_node();
    let _turn = take_turn();
    repair_flips(|cluster, bulk, rng| {
        let mut flipped = Vec::new();
        for range in &cluster.status().ranges {
            let damaged = 1 + rng.below(2) as usize;
            for database in &shuffled_databases(cluster, rng)[..damaged] {
                flipped.extend(flip_values(database, (bulk, range), 1 + rng.below(40), rng));
            }
        }
        flipped
    });
}
