//! Properties checked in the simulation.

use std::collections::BTreeSet;

use linearizability::{Verdict, check};
use raft_core::{ConfStep, Role};
use test_support::settings::seeds;

use super::*;

/// Shrinks the search by dropping swaps with an unknown outcome whose value was never observed:
/// they cannot explain any result.
pub(super) fn observable(history: Vec<Op>) -> Vec<Op> {
    let seen: BTreeSet<u64> = history.iter().filter(|d| d.ended.is_some()).map(|d| d.saw).collect();
    let is_observable = |op: &Op| op.ended.is_some() || op.wrote.is_some_and(|v| seen.contains(&v));
    history.into_iter().filter(is_observable).collect()
}

#[test]
fn histories_are_linearizable_under_faults() {
    let (mut answered, mut unknown) = (0, 0);
    for seed in seeds(20) {
        let (history, _) = World::new(seed).run();
        unknown += history.iter().filter(|op| op.ended.is_none()).count();
        answered += history.iter().filter(|op| op.ended.is_some()).count();
        let verdict = check(&observable(history), 0, 2_000_000);
        assert_eq!(verdict, Verdict::Linearizable, "seed {seed}");
    }
    assert!(unknown > 0 && answered > 10 * unknown, "{answered} and {unknown}");
}

#[test]
fn same_seed_gives_same_trace() {
    let trace = |seed| World::new(seed).run().1;
    assert_eq!(trace(7), trace(7));
    assert_ne!(trace(7), trace(8));
}

#[test]
fn restarted_node_gets_no_stale_replies() {
    let mut world = World::new(1);
    let mut request_id =
        || (world.boot(0), world.nodes[0].replica.as_mut().unwrap().next_request_id()).1;
    assert_ne!(request_id(), request_id(), "request ID reused after a restart");
    let led = loop {
        world.now += 1;
        world.pass();
        let cores = world.nodes.iter().map(|node| node.replica.as_ref().unwrap().core());
        let mut leads = cores.map(|core| core.role() == Role::Leader && core.commit() > Index(0));
        if let Some(index) = leads.position(|leads| leads) {
            break index;
        }
    };
    let origin = NodeId((led as u64 + 1) % NODES + 1);
    let mut out = world.out(led);
    let leader = world.nodes[led].replica.as_mut().unwrap();
    leader.handle_rpc(origin, Rpc::Read { request_id: 1 }, &mut out);
    let add =
        Rpc::Propose { request_id: 2, proposal: Proposal::Change(ConfStep::AddLearner(NodeId(9))) };
    leader.handle_rpc(origin, add, &mut out);
    assert_eq!((leader.read_index_requests.len(), leader.changes.len()), (1, 1));
    leader.unreachable(origin);
    assert!(leader.read_index_requests.is_empty() && leader.changes.is_empty());
}

#[test]
fn a_stopping_leader_passes_over_a_voter_that_is_catching_up() {
    fn run(world: &mut World, ticks: u64) -> usize {
        for _ in 0..ticks {
            world.now += 1;
            world.pass();
        }
        let role = |node: &Node| node.replica.as_ref().map(|replica| replica.core().role());
        world.nodes.iter().position(|node| role(node) == Some(Role::Leader)).unwrap()
    }
    for is_log_lost in [false, true] {
        let mut world = World::new(1);
        // The node starts after the first election.
        let joining = 2;
        world.kill(joining);
        let led = run(&mut world, 300);
        world.boot(joining);
        let replica = world.nodes[joining].replica.as_mut().unwrap();
        if is_log_lost {
            replica.mark_log_lost()
        } else {
            replica.mark_new()
        }
        assert_eq!(run(&mut world, 100), led);
        let leader = world.nodes[led].replica.as_mut().unwrap();
        leader.begin_shutdown();
        leader.transfer(NodeId(joining as u64 + 1)).unwrap();
        let timeout = leader.core().config().election_timeout_ticks;
        assert_eq!(run(&mut world, timeout - 1), 1 - led);
    }
}

#[test]
fn removal_just_after_a_crash_never_loses_the_quorum() {
    /// Returns whether the two running members still commit after the removal of one is requested.
    fn survives(seed: u64, skips_check: bool) -> bool {
        let mut world = World::new(seed);
        let run = |world: &mut World, ticks| {
            for _ in 0..ticks {
                world.now += 1;
                world.pass();
            }
            let leads = |node: &Node| {
                node.replica.as_ref().is_some_and(|r| r.core().role() == Role::Leader)
            };
            world.nodes.iter().position(leads)
        };
        let led = run(&mut world, 300 + seed).unwrap();
        // The leader is not told of the crash, as when a machine loses power.
        world.nodes[(led + 1) % 3].replica = None;
        let step = ConfStep::Remove(NodeId((led as u64 + 2) % NODES + 1));
        let (leader, deadline) =
            (world.nodes[led].replica.as_mut().unwrap(), Tick(world.now + 200));
        if skips_check {
            leader.core.handle_conf_change(&raft_core::ConfChange::new([step])).unwrap();
        } else {
            leader.propose(Proposal::Change(step), Responder::Done(oneshot::channel().0), deadline);
        }
        run(&mut world, 300).is_some()
    }
    assert!((0..20).all(|seed| survives(seed, false)));
    assert!(!survives(0, true), "the planted bug was not found");
}
