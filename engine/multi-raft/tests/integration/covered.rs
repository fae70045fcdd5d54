//! Safety and liveness of coalesced heartbeats, with many groups and seeded faults.

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};

use multi_raft::PeerBatch;
use raft_core::{Bytes, Config, GroupId, Message, NodeId, NodeMessage, ReadId, Role, Tick};

use crate::common::random::{History, Random, is_settled};
use crate::common::{Node, Store, config};

const TIMEOUT: u64 = 10;

/// A packet in flight, with its recipient.
#[derive(Clone)]
enum Packet {
    Messages(NodeId, Vec<(GroupId, Message)>),
    Node(NodeId, NodeMessage),
}

struct Run {
    random: Random,
    groups: u64,
    nodes: Vec<Node>,
    network: Vec<(NodeId, Packet)>,
    /// The remaining ticks for which each node is paused. A paused node neither polls nor receives.
    paused: Vec<u32>,
    history: History,
    messages: usize,
    /// Whether faults are injected: message loss, duplication and reordering, crashes and pauses.
    faulty: bool,
    trace: DefaultHasher,
}

impl Run {
    fn new(seed: u64, nodes: u64, groups: u64, lease: bool) -> Self {
        let voters: Vec<u64> = (1..=nodes).collect();
        let config = Config { lease_ticks: if lease { 6 } else { 0 }, ..config() };
        let node = |id: &u64| {
            let stores = (1..=groups).map(|g| (GroupId(g), Store::new(&voters))).collect();
            Node::with(*id, stores, config.clone(), Some(1))
        };
        let mut run = Self {
            random: Random::new(seed),
            groups,
            nodes: voters.iter().map(node).collect(),
            network: Vec::new(),
            paused: vec![0; nodes as usize],
            history: History::default(),
            messages: 0,
            faulty: true,
            trace: DefaultHasher::new(),
        };
        (0..nodes as usize).for_each(|n| run.connect(n));
        run
    }

    /// Reports the connections between node `n` and all others as up.
    fn connect(&mut self, n: usize) {
        for other in 0..self.nodes.len() {
            if other != n {
                let (a, b) = (self.nodes[n].id, self.nodes[other].id);
                self.nodes[n].multi.peer_up(b);
                self.nodes[other].multi.peer_up(a);
            }
        }
    }

    fn step(&mut self) {
        let n = self.random.below(self.nodes.len());
        let group = GroupId(1 + self.random.below(self.groups as usize) as u64);
        match self.random.below(1000) {
            0..150 => self.tick(),
            150..500 => (0..4).for_each(|_| self.deliver_one()),
            500..700 => {
                let count = self.random.below(self.nodes[n].writes() + 1);
                self.nodes[n].sync(count);
            }
            700..730 => self.history.propose(&mut self.nodes[n], group),
            730..780 if self.paused[n] == 0 => self.history.read(&mut self.nodes[n], group),
            780..783 if self.faulty => self.crash(n),
            783..786 if self.faulty => self.paused[n] = 1 + self.random.below(60) as u32,
            786..788 => {
                let to = NodeId(1 + self.random.below(self.nodes.len()) as u64);
                let _ = self.nodes[n].multi.transfer_leader(group, to);
            }
            788 => self.nodes[n].multi.campaign(group).unwrap(),
            789 => self.connect(n),
            _ => {}
        }
        if self.random.below(2) == 0 && self.paused[n] == 0 {
            self.poll(n);
        }
    }

    /// Advances all clocks by one tick. A paused node catches up when it resumes.
    fn tick(&mut self) {
        for n in 0..self.nodes.len() {
            self.nodes[n].missed_ticks += 1;
            self.paused[n] = self.paused[n].saturating_sub(1);
            if self.paused[n] == 0 {
                let missed_ticks = std::mem::take(&mut self.nodes[n].missed_ticks);
                let now = self.nodes[n].multi.now().0 + missed_ticks;
                self.nodes[n].multi.advance_to(Tick(now));
            }
        }
    }

    fn crash(&mut self, n: usize) {
        self.history.crash(&mut self.nodes[n], &mut self.random);
        self.connect(n);
    }

    fn deliver_one(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let late = self.faulty && self.random.below(4) == 0;
        let at = if late { self.random.below(self.network.len()) } else { 0 };
        let (from, packet) = if self.faulty && self.random.below(20) == 0 {
            self.network[at].clone()
        } else {
            self.network.remove(at)
        };
        // Packets for a paused node stay queued.
        let (Packet::Node(to, _) | Packet::Messages(to, _)) = &packet;
        if self.paused[to.0 as usize - 1] > 0 {
            self.network.push((from, packet));
        } else if !self.faulty || self.random.below(20) > 0 {
            self.deliver(from, packet);
        }
    }

    fn deliver(&mut self, from: NodeId, packet: Packet) {
        match packet {
            Packet::Messages(to, batch) => self.nodes[to.0 as usize - 1].deliver(from, batch),
            Packet::Node(to, message) => {
                self.nodes[to.0 as usize - 1].multi.step_node(from, message);
            }
        }
    }

    fn poll(&mut self, n: usize) -> bool {
        let node = &mut self.nodes[n];
        let any = node.poll();
        for batch in node.outbox.drain(..) {
            format!("{} {:?}", node.id, batch).hash(&mut self.trace);
            let PeerBatch { to, messages } = batch;
            self.messages += messages.len();
            self.network.push((node.id, Packet::Messages(to, messages)));
        }
        for (to, message) in node.node_messages.drain(..) {
            format!("{} {to} {message:?}", node.id).hash(&mut self.trace);
            self.network.push((node.id, Packet::Node(to, message)));
        }
        self.history.check(node);
        for group in (1..=self.groups).map(GroupId) {
            let core = node.multi.replica(group).unwrap();
            let follows = core.role() == Role::Follower && core.leader().is_some();
            assert!(!core.hangs() || follows, "a quiesced follower has a leader");
            assert!(!core.sleeps() || core.role() == Role::Leader, "a quiesced leader still leads");
        }
        any
    }

    /// Polls, syncs and delivers until idle, without advancing the clocks.
    fn run_until_idle(&mut self, without: Option<usize>) {
        let on = |n: usize| Some(n) != without;
        loop {
            let mut busy = false;
            for n in (0..self.nodes.len()).filter(|n| on(*n)) {
                busy |= self.poll(n) || self.nodes[n].writes() > 0;
                let writes = self.nodes[n].writes();
                self.nodes[n].sync(writes);
            }
            let waiting = std::mem::take(&mut self.network);
            busy |= !waiting.is_empty();
            for (from, packet) in waiting {
                let (Packet::Node(to, _) | Packet::Messages(to, _)) = &packet;
                if on(to.0 as usize - 1) && on(from.0 as usize - 1) {
                    self.deliver(from, packet);
                }
            }
            if !busy {
                return;
            }
        }
    }

    /// Runs without faults until `done` holds, for at most `ticks` ticks. Returns the ticks taken.
    fn run_until(
        &mut self,
        ticks: u64,
        without: Option<usize>,
        done: impl Fn(&Self) -> bool,
    ) -> Option<u64> {
        self.faulty = false;
        self.paused.fill(0);
        for tick in 0..ticks {
            self.run_until_idle(without);
            if done(self) {
                return Some(tick);
            }
            for n in (0..self.nodes.len()).filter(|n| Some(*n) != without) {
                self.nodes[n].multi.tick();
            }
        }
        None
    }

    /// Whether all replicas are quiesced, except those on node `without`.
    fn is_quiet(&self, without: Option<usize>) -> bool {
        let on = self.nodes.iter().enumerate().filter(|(n, _)| Some(*n) != without);
        let quiet: usize = on.map(|(_, n)| n.multi.quiet_groups()).map(|(h, s)| h + s).sum();
        let nodes = self.nodes.len() - usize::from(without.is_some());
        quiet == nodes * self.groups as usize
    }

    fn touches(&self) -> u64 {
        self.nodes.iter().map(|n| n.multi.touches()).sum()
    }

    /// Waits until all replicas are quiesced and none is touched any more. An earlier message loss
    /// may be detected late and unquiesce a group again, hence the retries.
    fn await_quiescence(&mut self, without: Option<usize>) {
        for _ in 0..4 {
            let took = self.run_until(30 * TIMEOUT, without, |run| run.is_quiet(without));
            assert!(took.is_some(), "all replicas quiesce");
            let before = self.touches();
            assert!(self.run_until(10 * TIMEOUT, without, |_| false).is_none());
            if self.touches() == before {
                return;
            }
        }
        panic!("a replica never stays quiesced");
    }

    /// Stops the faults and checks that every group elects a leader, converges and quiesces.
    fn recover(&mut self) {
        let groups = self.groups;
        let all_settled = |run: &Self| (1..=groups).all(|g| is_settled(&run.nodes, GroupId(g)));
        assert!(self.run_until(400, None, all_settled).is_some(), "no progress");
        self.await_quiescence(None);
        assert!(self.history.reads.is_empty(), "every read has an outcome");
    }
}

#[test]
fn quiescing_groups_are_safe_under_faults() {
    let (mut commits, mut reads) = (0, 0);
    for seed in test_support::settings::seeds(12) {
        let nodes = if seed % 3 == 2 { 5 } else { 3 };
        let mut run = Run::new(seed, nodes, 9, seed % 2 == 1);
        (0..8000).for_each(|_| run.step());
        run.recover();
        commits += run.history.committed.values().map(Vec::len).sum::<usize>();
        reads += run.history.reads_ready;
    }
    println!("{commits} committed, {reads} reads");
    assert!(commits > 0 && reads > 0);
}

#[test]
fn a_seed_gives_one_history() {
    let run = |seed| {
        let mut run = Run::new(seed, 3, 9, false);
        (0..3000).for_each(|_| run.step());
        run.recover();
        run.trace.finish()
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7), run(8));
}

/// When a node fails, the groups that it led hold elections, spread over an election timeout. They
/// quiesce without the node, and again with it once it has restarted.
#[test]
fn groups_of_a_failed_node_elect_new_leaders() {
    const GROUPS: u64 = 300;
    let mut run = Run::new(3, 3, GROUPS, false);
    run.await_quiescence(None);
    for round in 0..2 {
        let led = |run: &Run, n: usize| {
            let id = run.nodes[n].id;
            let groups = (1..=GROUPS).map(GroupId);
            groups.filter(|g| run.nodes[n].multi.leader(*g) == Some(id)).count()
        };
        let dead = (0..3).max_by_key(|n| led(&run, *n)).unwrap();
        let orphans = led(&run, dead);
        let alive = [0, 1, 2].into_iter().filter(|n| *n != dead).collect::<Vec<_>>();
        let before: Vec<u64> = alive.iter().map(|n| run.nodes[*n].multi.touches()).collect();
        let gone = run.nodes[dead].id;
        let all_led = |run: &Run| {
            (1..=GROUPS).map(GroupId).all(|g| {
                let leader = run.nodes[alive[0]].multi.leader(g);
                leader.is_some_and(|l| l != gone)
                    && alive.iter().all(|n| run.nodes[*n].multi.leader(g) == leader)
            })
        };
        let took =
            run.run_until(10 * TIMEOUT, Some(dead), all_led).expect("every group has a leader");
        assert!(took <= 3 * TIMEOUT, "round {round}: {orphans} groups took {took} ticks");
        run.await_quiescence(Some(dead));
        let after: Vec<u64> = alive.iter().map(|n| run.nodes[*n].multi.touches()).collect();
        let touched: u64 = after.iter().zip(&before).map(|(a, b)| a - b).sum();
        assert!(touched < 40 * GROUPS, "{touched} touches");
        run.nodes[dead].crash(0);
        run.connect(dead);
        let time = run.nodes[alive[0]].multi.now();
        run.nodes[dead].multi.advance_to(time);
        run.await_quiescence(None);
    }
}

/// A proposal wakes its own group and no other.
#[test]
fn a_proposal_wakes_only_its_group() {
    let mut run = Run::new(1, 3, 100, false);
    run.await_quiescence(None);
    let group = GroupId(17);
    let leader = run.nodes[0].multi.leader(group).unwrap().0 as usize - 1;
    let before = run.touches();
    run.nodes[leader].multi.propose(group, Bytes::from_static(b"x")).unwrap();
    run.await_quiescence(None);
    assert!(run.touches() - before <= 40, "{} touches", run.touches() - before);
    assert!(run.nodes.iter().all(|n| n.machines[&group].len() == 2));
    let id = ReadId(1);
    run.nodes[leader].multi.read_index(group, id).unwrap();
    run.history.reads.insert((run.nodes[leader].id, id), 2);
    run.await_quiescence(None);
    assert_eq!(run.history.reads_ready, 1);
}

#[test]
fn a_write_takes_four_messages_while_many_groups_are_active() {
    for (groups, expected) in [(6, 6..=6), (180, 4..=4)] {
        let mut run = Run::new(1, 3, groups, false);
        run.await_quiescence(None);
        let (terms, mut before) = (run.history.leaders.len(), 0);
        for round in 0..12 {
            before = if round == 2 { run.messages } else { before };
            for group in (1..=groups).map(GroupId) {
                let leader = run.nodes[0].multi.leader(group).unwrap().0 as usize - 1;
                run.nodes[leader].multi.propose(group, Bytes::from_static(b"x")).unwrap();
            }
            run.run_until(2, None, |_| false);
            run.run_until_idle(None);
        }
        let per_write = (run.messages - before) / (10 * groups as usize);
        assert!(expected.contains(&per_write), "{per_write} with {groups} groups");
        // The followers still learn of the last commit, and nobody has lost its leader.
        run.recover();
        assert_eq!(run.history.leaders.len(), terms);
    }
}

/// When every group needs an election, the elections are staggered and all of them complete.
#[test]
fn elections_are_staggered() {
    const GROUPS: u64 = 2000;
    let mut run = Run::new(5, 3, GROUPS, false);
    let is_led = |run: &Run| {
        let leader = |g| run.nodes[0].multi.leader(GroupId(g));
        (1..=GROUPS).filter(|g| leader(*g).is_some()).count() as u64
    };
    let mut most = 0;
    for _ in 0..20 * TIMEOUT {
        for node in &mut run.nodes[..3] {
            node.multi.tick();
            let electing = |g: &GroupId| node.multi.replica(*g).unwrap().is_electing();
            most = most.max((1..=GROUPS).map(GroupId).filter(electing).count());
        }
        run.run_until_idle(None);
        if is_led(&run) == GROUPS {
            break;
        }
    }
    assert_eq!(is_led(&run), GROUPS);
    assert!(most <= 80, "{most} elections at once");
    run.await_quiescence(None);
}
