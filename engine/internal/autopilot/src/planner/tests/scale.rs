//! 100 nodes in 3 zones with 10,000 groups. Run it with `--nocapture` for the report.

use std::time::Instant;

use super::*;

const ZONES: [&str; 3] = ["a", "b", "c"];
const GROUPS: u64 = 10_000;

fn zone_of(node: u64) -> usize {
    (node % 3) as usize
}

/// For each zone, the bytes on each of its live nodes.
fn loads(observation: &Observation) -> [Vec<u64>; 3] {
    let mut bytes = vec![0; observation.nodes.len() + 1];
    for group in &observation.groups {
        group.voters.iter().for_each(|node| bytes[*node as usize] += group.bytes);
    }
    let live = || observation.nodes.iter().filter(|node| node.status == Status::Up);
    [0, 1, 2].map(|zone| {
        live().filter(|node| zone_of(node.id) == zone).map(|node| bytes[node.id as usize]).collect()
    })
}

/// A lower bound on the moves of any planner that ends with the same zones and within 20%.
///
/// A replica on a dead node must move, and so must one of two in a zone if a live zone has none.
/// Otherwise every node must end between `mean / 1.2` and `mean * 1.2` of its zone, which takes the
/// largest groups that add up to the excess or to the deficit.
fn minimum(observation: &Observation) -> usize {
    let is_dead = |node: &&u64| observation.nodes[**node as usize - 1].status == Status::Dead;
    let loads = loads(observation);
    let forced = |group: &GroupState| {
        let zones = BTreeSet::from_iter(group.voters.iter().map(|node| zone_of(*node)));
        let unused = (0..3).filter(|zone| !zones.contains(zone) && !loads[*zone].is_empty());
        group.voters.iter().filter(is_dead).count().max(unused.count())
    };
    let forced: usize = observation.groups.iter().map(forced).sum();
    if forced > 0 {
        return forced;
    }
    let mut sizes = Vec::from_iter(observation.groups.iter().map(|group| group.bytes));
    sizes.sort_unstable_by(|a, b| b.cmp(a));
    let per_zone = loads.iter().map(|loads| {
        let mean = loads.iter().sum::<u64>() / loads.len() as u64;
        let excess: u64 = loads.iter().map(|load| load.saturating_sub(mean * 6 / 5)).sum();
        let deficit: u64 = loads.iter().map(|load| (mean * 5 / 6).saturating_sub(*load)).sum();
        let before = sizes.iter().scan(0, |sum, size| Some(std::mem::replace(sum, *sum + size)));
        before.take_while(|moved| *moved < excess.max(deficit)).count()
    });
    per_zone.sum()
}

/// Settles the cluster, checks the result and prints one line. Returns the moves and their minimum.
fn run(name: &str, observation: &mut Observation) -> (usize, usize) {
    let (least, mut record) = (minimum(observation), enabled());
    let started = Instant::now();
    plan(observation, &record, 16);
    let one_round = started.elapsed();
    let moves = settle(observation, &mut record, usize::MAX);
    let all_rounds = started.elapsed() - one_round;

    let loads = loads(observation);
    let live = || loads.iter().filter(|zone| !zone.is_empty());
    let spread = |zone: &Vec<u64>| zone.iter().max().unwrap() * 100 / zone.iter().min().unwrap();
    let spread = live().map(spread).max().unwrap() - 100;
    assert!(spread <= 20, "{name}: the nodes of a zone differ by {spread}%");
    for group in &observation.groups {
        let zones = BTreeSet::from_iter(group.voters.iter().map(|node| zone_of(*node)));
        let is_up = |node: &u64| observation.nodes[*node as usize - 1].status == Status::Up;
        assert!(zones.len() == live().count() && group.voters.iter().all(is_up), "{group:?}");
    }
    // Sizes that wobble by 5% move nothing.
    let mut later = observation.clone();
    later.groups.iter_mut().for_each(|g| g.bytes = g.bytes / 100 * (95 + g.id * 7 % 11));
    assert_eq!(plan(&later, &record, usize::MAX).moves.len(), 0, "{name}");

    let gib = moves.iter().map(|(_, bytes)| bytes).sum::<u64>() >> 30;
    println!(
        "{name:<14} {:>5} moves (minimum {least:>5}), {gib:>4} GiB, spread {spread:>2}%, one plan \
         {one_round:.0?}, all plans {all_rounds:.0?}",
        moves.len()
    );
    (moves.len(), least)
}

#[test]
fn a_hundred_nodes_with_ten_thousand_groups_settle() {
    let new_node = |id: u64| node(id, Some(ZONES[zone_of(id)]));
    let voters = |id: u64| [0, 1, 2].map(|offset| (id + offset) % 90 + 1);
    let mut observation = Observation {
        replicas: 1,
        nodes: (1..=90).map(new_node).collect(),
        groups: (1..=GROUPS).map(|id| group(id, &voters(id), 256 * MIB)).collect(),
        initial_groups: GROUPS,
    };
    assert_eq!(run("balanced", &mut observation), (0, 0));

    observation.nodes.extend((91..=100).map(new_node));
    let (moves, least) = run("10 new nodes", &mut observation);
    assert!(moves * 100 <= least * 125);

    observation.nodes[6].status = Status::Dead;
    let (moves, least) = run("a dead node", &mut observation);
    assert_eq!(moves, least);

    // Sizes from 8 MiB to 1 GiB, and the large groups share their nodes.
    for group in &mut observation.groups {
        group.bytes = (8 * MIB) << ((group.id * 7919 % 5) + group.id % 90 / 23);
    }
    let (moves, least) = run("skewed sizes", &mut observation);
    assert!(least > 0 && moves <= 3 * least);

    let set_zone = |observation: &mut Observation, status| {
        let zone = observation.nodes.iter_mut().filter(|node| zone_of(node.id) == 0);
        zone.for_each(|node| node.status = status);
    };
    set_zone(&mut observation, Status::Dead);
    let (moves, least) = run("a dead zone", &mut observation);
    assert!(least == GROUPS as usize && moves * 100 <= least * 105);

    set_zone(&mut observation, Status::Up);
    let (moves, least) = run("its return", &mut observation);
    assert!(least == GROUPS as usize && moves * 100 <= least * 110);
}
