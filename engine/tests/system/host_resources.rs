//! The CPUs, locked memory and file descriptors that an engine takes.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

use engine::{Engine, EngineBuilder, EngineConfig, ShardHandle, StartError};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tempfile::TempDir;
use test_support::process::run;
use test_support::wait::wait_for;
use test_support::{ran_in_own_process, temp_dir};

use crate::support::{Count, single};

fn builder(dir: &TempDir, shards: usize, pin: bool) -> EngineBuilder {
    let config = EngineConfig { shards, pin, ..single(dir.path(), 2) };
    Engine::builder(config).state_machine(|_| Box::<Count>::default())
}

fn own_cpus() -> Vec<usize> {
    let mask = sched_getaffinity(None).unwrap();
    (0..CpuSet::MAX_CPU).filter(|cpu| mask.is_set(*cpu)).collect()
}

/// Returns the CPUs that each shard may run on.
fn shard_cpus(engine: &Engine) -> Vec<Vec<usize>> {
    let tasks = engine.spawn_on_each(|_| async { own_cpus() }).unwrap();
    tasks.into_iter().map(|task| task.wait().unwrap()).collect()
}

#[test]
fn engines_spread_over_the_cpus() {
    // Two could rightly share a CPU, because other tests pin shards too.
    let dirs = [(); 4].map(|()| temp_dir());
    let engines = dirs.each_ref().map(|dir| builder(dir, 1, true).start().unwrap());
    let used = BTreeSet::from_iter(engines.iter().flat_map(shard_cpus));
    assert!(used.iter().all(|cpus| cpus.len() == 1), "{used:?}");
    assert!(used.len() >= own_cpus().len().min(2), "{used:?}");
}

#[test]
fn shards_do_not_crowd_onto_the_cpu_of_a_pinned_caller() {
    let all = own_cpus();
    let caller = thread::spawn(move || {
        let mut mask = CpuSet::new();
        mask.set(all[0]);
        sched_setaffinity(None, &mask).unwrap();
        for (pin, expected) in [(true, all.len().min(2)), (false, all.len())] {
            let dir = temp_dir();
            let engine = builder(&dir, 2, pin).start().unwrap();
            assert_eq!(BTreeSet::from_iter(shard_cpus(&engine).concat()).len(), expected);
            assert_eq!(own_cpus(), [all[0]]);
        }
    });
    caller.join().unwrap();
}

#[test]
fn shards_and_their_tasks_run_without_the_locked_memory_for_glommio() {
    if ran_in_own_process() {
        return;
    }
    // glommio refuses any limit below 512 KiB. This one still fits the ring of a shard.
    let flags = [format!("--pid={}", std::process::id()), format!("--memlock={}", 511 << 10)];
    run(Command::new("prlimit").args(flags));
    let dir = temp_dir();
    let error = builder(&dir, 2, true).start().unwrap_err().to_string();
    assert!(error.contains("ulimit -l 1024") && error.contains("containerd"), "{error}");

    let engine = match builder(&dir, 1, true).optional_glommio(true).start() {
        // Some kernels charge all rings of the user to the limit.
        Err(StartError::Uring(error)) if error.kind() == ErrorKind::OutOfMemory => return,
        started => started.unwrap(),
    };
    assert_eq!(shard_cpus(&engine).concat().len(), 1);
    let task = |shard: ShardHandle| async move {
        futures_lite::future::yield_now().await;
        shard.sleep(Duration::from_millis(1)).await;
    };
    engine.spawn_on_each(task).unwrap().into_iter().for_each(|task| task.wait().unwrap());
    engine.shutdown();
}

#[test]
fn shards_run_on_the_listed_cpus() {
    let all = own_cpus();
    let listed = Vec::from_iter(all.iter().copied().rev().take(2));
    let start = |shards: usize, pin: bool, cpus: &[usize]| {
        let dir = temp_dir();
        let started = builder(&dir, shards, pin).cpus(cpus.iter().copied()).start();
        assert_eq!(own_cpus(), all);
        started.map(|engine| shard_cpus(&engine).concat()).map_err(|error| error.to_string())
    };
    assert_eq!(start(listed.len(), true, &listed).unwrap(), listed);
    assert_eq!(start(2, false, &listed[..1]).unwrap(), [listed[0]; 2]);
    for (cpus, expected) in [
        (vec![], "at least one CPU"),
        (vec![all[0]; 2], "none twice"),
        (vec![all[0]], "a CPU for each shard"),
        (vec![all[0], usize::MAX], "only 1 of them"),
    ] {
        let error = start(2, true, &cpus).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_shutdown_closes_every_descriptor() {
    if ran_in_own_process() {
        return;
    }
    let open_files = || {
        let descriptors = fs::read_dir("/proc/self/fd").unwrap().flatten();
        Vec::from_iter(descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()))
    };
    let dir = temp_dir();
    let before = open_files().len();
    for runs_tasks in [false, true, true] {
        let engine = builder(&dir, 2, true).start().unwrap();
        if runs_tasks {
            assert_eq!(shard_cpus(&engine).len(), 2);
        }
        engine.shutdown();
    }
    // The runtime's threads for blocking work exit shortly after their shards.
    wait_for("all descriptors are closed", || match open_files() {
        files if files.len() == before => Ok(()),
        files => Err(files),
    });
}
