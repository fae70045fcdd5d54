//! Thousands of crashes of a simulated disk, and corruption of every part of a WAL.

#![allow(unreachable_pub, reason = "modules of a test")]

pub(crate) mod disk;
mod model;
mod world;

use test_support::settings::Rng;
use wal::OpenError;
use wal::record::BatchHeader;

use disk::Disk;
use world::{Issued, SEGMENT_BYTES, Tally, World};

fn seeds() -> std::ops::Range<u64> {
    test_support::settings::seeds(400)
}

/// Runs a few cycles of writes and crashes, and returns the state after the last recovery.
fn simulate(seed: u64) -> World {
    let mut world = World::new(seed);
    for _ in 0..1 + world.rng.below(4) {
        for _ in 0..world.rng.below(500) {
            world.step();
        }
        world.crash();
        let survey = world.check();
        // Recovery changes nothing, so repeating it gives the same result.
        assert_eq!(world.disk.recover().unwrap().tail, survey.tail);
        world.reopen(survey);
    }
    world
}

#[test]
fn a_crash_leaves_the_longest_valid_prefix() {
    let mut tally = Tally::default();
    for seed in seeds() {
        match std::panic::catch_unwind(|| simulate(seed)) {
            Ok(world) => tally.add(world.tally),
            Err(_) => panic!("seed {seed}"),
        }
    }
    println!("{tally:?}");
    // Check that the simulation reaches the cases that it is meant to cover.
    assert!(tally.checkpoints > tally.crashes / 4 && tally.freed > tally.checkpoints);
    assert!(tally.recycled > tally.crashes / 8 && tally.relocated > tally.crashes / 8);
    assert!(tally.unflushed > tally.crashes / 16, "{tally:?}");
    assert!(tally.anchored > tally.crashes / 4 && tally.with_gaps > tally.crashes / 8);
}

/// Corrupts a bit or a sector of `bytes`, repeating until they differ.
fn corrupt(rng: &mut Rng, bytes: &mut [u8]) {
    let before = bytes.to_vec();
    while bytes == before {
        let at = rng.below(bytes.len() as u64) as usize;
        let sector = at / 512 * 512;
        match rng.below(4) {
            0 | 1 => bytes[at] ^= 1 << rng.below(8),
            2 => bytes[sector..sector + 512].fill(0),
            _ => bytes[sector..sector + 512].fill_with(|| rng.next_u64() as u8),
        }
    }
}

/// Whether something later on disk proves that this write was durable.
fn is_proven(issued: &[Issued], at: usize) -> bool {
    issued[at + 1..].iter().any(|later| match (later.batch, issued[at].batch) {
        // A later segment header proves that all earlier writes were durable.
        (None, _) => true,
        (Some(later), Some(this)) => later.durable_seq >= this.batch_seq,
        // A header is proven by the durability of the first batch after it.
        (Some(later), None) => later.durable_seq >= first_seq_from(issued, at),
    })
}

fn first_seq_from(issued: &[Issued], at: usize) -> u64 {
    let seq = issued[at..].iter().find_map(|issued| issued.batch);
    seq.map_or(u64::MAX, |batch: BatchHeader| batch.batch_seq)
}

/// Returns the sequence number of the batch before a write. That batch may be in a freed segment.
fn last_before(issued: &[Issued], at: usize) -> u64 {
    let before = issued[..at].iter().rev().find_map(|issued| issued.batch);
    match first_seq_from(issued, at) {
        u64::MAX => before.map_or(0, |batch| batch.batch_seq),
        next => next - 1,
    }
}

fn with_corrupt_write(world: &mut World, at: usize) -> Disk {
    let op = world.issued[at].op;
    let mut disk = world.disk.clone();
    let file = disk.files.get_mut(&op.segment).unwrap();
    corrupt(&mut world.rng, &mut file[op.offset as usize..][..op.len as usize]);
    disk
}

#[test]
fn damage_of_proven_data_is_never_missed() {
    let (mut tried, mut proven) = (0, 0);
    for seed in seeds() {
        let mut world = simulate(seed ^ 0xDA_4A6E << 32);
        if world.rng.one_in(2) {
            world.settle();
        }
        for _ in 0..world.issued.len().min(6) {
            let at = world.rng.below(world.issued.len() as u64) as usize;
            let found = with_corrupt_write(&mut world, at).recover();
            tried += 1;
            if is_proven(&world.issued, at) {
                proven += 1;
                assert!(found.is_err(), "seed {seed}: corruption of write {at} was missed");
            } else if let Ok(survey) = found {
                assert_eq!(survey.tail.batch_seq, last_before(&world.issued, at));
            }
        }
    }
    assert!(proven > tried / 2 && tried > seeds().count(), "{proven} of {tried}");
}

#[test]
fn a_missing_or_shortened_segment_is_refused() {
    for seed in 0..100 {
        let mut world = simulate(seed);
        world.settle();
        let segments = world.disk.recover().unwrap().segments;
        for segment in &segments {
            let mut disk = world.disk.clone();
            disk.files.get_mut(segment).unwrap().truncate(SEGMENT_BYTES as usize - 4096);
            assert!(matches!(disk.recover(), Err(OpenError::Truncated { .. })), "seed {seed}");
            disk.files.remove(segment);
            let found = disk.recover();
            assert!(matches!(found, Err(OpenError::MissingSegment { .. })), "seed {seed}");
        }
    }
}

/// At any moment, deleting the newest files is refused or loses nothing that was acknowledged.
#[test]
fn deleting_the_newest_segments_never_loses_a_batch_silently() {
    let (mut refused, mut missed_without_record) = (0, 0);
    for seed in 0..40 {
        let mut world = simulate(seed);
        for _ in 0..12 {
            (0..9).for_each(|_| world.step());
            let mut disk = world.disk.clone();
            while disk.files.pop_last().is_some() {
                let loses = |disk: &mut Disk| {
                    disk.recover().map(|survey| survey.tail.batch_seq < world.acked())
                };
                if let Ok(lost) = loses(&mut disk) {
                    assert!(!lost, "seed {seed}");
                    continue;
                }
                refused += 1;
                let mut unrecorded = Disk { files: disk.files.clone(), ..Disk::default() };
                missed_without_record += u64::from(loses(&mut unrecorded).unwrap_or(false));
            }
        }
    }
    assert!(missed_without_record > 100, "{missed_without_record} of {refused}");
}

#[test]
fn garbage_is_never_believed() {
    let (mut rng, mut recovered) = (Rng::new(7), 0);
    for round in 0..200 {
        let mut world = simulate(rng.next_u64());
        // Heavy corruption is nearly always refused.
        let places_max = if round % 2 == 0 { 40 } else { 2 };
        for file in world.disk.files.values_mut() {
            for _ in 0..rng.below(places_max) {
                corrupt(&mut rng, file);
            }
        }
        if let Ok(survey) = world.disk.recover() {
            world.check_prefix(&survey);
            recovered += 1;
        }
    }
    assert!((20..180).contains(&recovered), "{recovered} of 200 were recovered");
}
