//! The `--ranges --damage` workload: replicas are damaged again and again, while ranges split,
//! merge, move and are backed up. One node gets wrong rows, or two get bad blocks.
//!
//! The victim may give wrong replies until its damage is found. So the rows are checked at the end,
//! and in the restored backup.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ranges::{KeyRange, Rows, Service};

use crate::service::{Damage, Victim, WRONG_VALUE, take_divergence};
use crate::{Options, ScenarioReport, Simulation, World};

const KEYS: u64 = 90;
/// The keys from this one on are deleted in the end, so that ranges merge.
const KEPT_KEYS: u64 = 45;
const WRITERS: u64 = 3;

/// Each key has a row for each version that it was sent, and the highest counts. So late and
/// repeated writes do no harm, and a leader with wrong rows computes no wrong ones.
struct Versions;

impl Service for Versions {
    type Command = u64;
    type Query = ();
    type Reply = Option<Vec<u8>>;
    type Error = ();

    fn apply(&self, key: &[u8], version: u64, rows: &mut Rows<'_>) -> Result<Self::Reply, ()> {
        let value = if take_divergence() { WRONG_VALUE.to_vec() } else { value(key, version) };
        rows.put(version.to_be_bytes(), value);
        Ok(None)
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<Self::Reply, ()> {
        Ok(rows.scan(..).next_back().map(|(_, value)| value))
    }
}

fn name(key: u64) -> Vec<u8> {
    format!("key{key:02}").into_bytes()
}

fn value(key: &[u8], version: u64) -> Vec<u8> {
    [format!("version {version:04} of ").as_bytes(), &key.repeat(12)].concat()
}

/// What is known about a key.
#[derive(Clone, Copy, Default)]
struct Written {
    acknowledged: u64,
    sent: u64,
    /// A write may still arrive after the key was deleted.
    is_uncertain: bool,
}

type Model = BTreeMap<u64, Written>;

pub(super) fn run(seed: u64, options: Options) -> ScenarioReport {
    let damage = match seed % 4 {
        1 => Damage::BadBlocks,
        3 => Damage::Divergence,
        _ => Damage::WrongItems,
    };
    let simulation = Simulation::new(|| Versions)
        // A move could take the only intact replica of a range.
        .spare_nodes(usize::from(damage != Damage::BadBlocks))
        .faults_for(Duration::from_secs(15))
        .retention(Duration::from_secs(20))
        .options(options)
        .upgrading(if damage == Damage::Divergence { usize::MAX } else { 0 })
        .with_victim(Victim { node: (seed % 3) as usize, damage })
        .placement(|placement| placement.merge_bytes = 1000);
    simulation.run(seed, |world| operate(world, damage))
}

async fn operate(world: World<Versions>, damage: Damage) {
    let model = Rc::new(RefCell::new(Model::new()));
    let pause = async || world.sleep(Duration::from_millis(world.random(3000))).await;
    let writers =
        (0..WRITERS).map(|writer| world.spawn(write(world.clone(), Rc::clone(&model), writer)));
    let writers = Vec::from_iter(writers);
    pause().await;
    if damage != Damage::BadBlocks {
        world.add_node();
    }
    pause().await;
    // A backup has the rows of one replica, and cannot tell that those have diverged.
    let saved = model.borrow().clone();
    let backup = match damage {
        Damage::WrongItems => Some(world.backup().await),
        Damage::Divergence | Damage::BadBlocks => None,
    };
    for writer in writers {
        writer.await;
    }
    let deleted = KeyRange::from(name(KEPT_KEYS)..);
    while world.client().delete_keys(deleted.clone()).await.is_err() {}
    pause().await;
    world.heal().await;
    world.await_equal_replicas().await;

    let last = model.borrow().clone();
    let expected = |key: u64, it: &Written| match key < KEPT_KEYS {
        true => (it.acknowledged, it.sent),
        false => (0, if it.is_uncertain { it.sent } else { 0 }),
    };
    check(&world, last.iter().map(|(key, it)| (*key, expected(*key, it)))).await;
    let Some(backup) = backup else { return };
    world.restore(&backup, 1).await;
    world.heal().await;
    let acknowledged = |key: &u64| saved.get(key).map_or(0, |it| it.acknowledged);
    check(&world, last.iter().map(|(key, it)| (*key, (acknowledged(key), it.sent)))).await;
}

/// Writes each of the writer's keys, and then overwrites some.
async fn write(world: World<Versions>, model: Rc<RefCell<Model>>, writer: u64) {
    let own = KEYS / WRITERS;
    for round in 0..own + own / 2 {
        let key = writer + WRITERS * if round < own { round * 7 % own } else { world.random(own) };
        let mut written = model.borrow().get(&key).copied().unwrap_or_default();
        written.sent += 1;
        model.borrow_mut().insert(key, written);
        match world.client().write(name(key), written.sent).await {
            Ok(_) => written.acknowledged = written.sent,
            // The victim may also refuse a write that the other replicas apply.
            Err(_) => written.is_uncertain = true,
        }
        model.borrow_mut().insert(key, written);
        world.sleep(Duration::from_millis(world.random(200))).await;
    }
}

/// Checks that there are no other keys than these, each with a version from the first number to the
/// second. Version 0 is a missing key.
async fn check(world: &World<Versions>, expected: impl Iterator<Item = (u64, (u64, u64))>) {
    let page = loop {
        if let Ok(page) = world.client().scan(.., (), 1000).await {
            break page;
        }
    };
    let mut found = BTreeMap::from_iter(page.items);
    for (key, (lowest, highest)) in expected {
        let row = found.remove(&name(key)).flatten();
        let has = |version: u64| row == (version > 0).then(|| value(&name(key), version));
        assert!(
            (lowest..=highest).any(has),
            "key {key} must have a version from {lowest} to {highest}, but has {:?}",
            row.map(|it| it.escape_ascii().to_string())
        );
    }
    assert!(found.is_empty(), "these keys were never written: {found:?}");
}
