//! Tests of whole exchanges between nodes in memory.

mod addresses;
mod floor;
mod introductions;
mod plaintext;
mod restores;

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::BytesMut;
use raft_core::NodeId;

use super::handshake::Reply;
use super::*;
use crate::{Channel, Hello, NodeVersions, PlaintextPolicy, Session, encode_hello, read_hello};

const GROUPS: Option<u64> = Some(6);

/// The runs of a directory, and the latest one of each peer.
#[derive(Clone, Default)]
struct Runs {
    own: Vec<u64>,
    seen: BTreeMap<u64, u64>,
}

impl History for Mutex<Runs> {
    fn seen(&self, peer: NodeId) -> u64 {
        self.lock().unwrap().seen.get(&peer.0).copied().unwrap_or(0)
    }

    fn status(&self, incarnation: u64) -> RunStatus {
        match self.lock().unwrap().own.contains(&incarnation) {
            true => RunStatus::Listed,
            false => RunStatus::Missing,
        }
    }
}

struct Node {
    hello: Hello,
    runs: Arc<Mutex<Runs>>,
    identity: ClusterIdentity,
    has_secret: bool,
    /// The contents of the file.
    authenticated: RefCell<AuthenticatedPeers>,
}

fn hello(node: u64, incarnation: u64) -> Hello {
    Hello { incarnation, shards: 1, features: ENGINE_FEATURES, ..Hello::inquiry(7, NodeId(node)) }
}

impl Node {
    /// Starts the run `incarnation`, which is also the UUID that it proposes.
    fn start(node: u64, members: u64, incarnation: u64, state: IdentityState, runs: Runs) -> Self {
        Self::start_with((node, members, incarnation), state, runs, false)
    }

    fn start_with(
        run: (u64, u64, u64),
        state: IdentityState,
        runs: Runs,
        checks_addresses: bool,
    ) -> Self {
        Self::start_as(run, state, runs, |settings| settings.checks_addresses(checks_addresses))
    }

    fn start_as(
        (node, members, incarnation): (u64, u64, u64),
        state: IdentityState,
        mut runs: Runs,
        configure: impl FnOnce(Settings) -> Settings,
    ) -> Self {
        runs.own.push(incarnation);
        let (hello, runs) = (hello(node, incarnation), Arc::new(Mutex::new(runs)));
        let members = Vec::from_iter((1..=members).map(NodeId));
        let settings = Settings::new(hello, incarnation.into(), members.clone());
        let settings = configure(settings.has_initial_replicas(true));
        let identity = ClusterIdentity::new(settings, state, runs.clone());
        identity.set_members(members);
        Self { hello, runs, identity, has_secret: false, authenticated: RefCell::default() }
    }

    fn channel_to(&self, other: &Self) -> Channel {
        Channel::of((self.has_secret && other.has_secret).then_some(&()))
    }

    fn founder(node: u64, members: u64, incarnation: u64) -> Self {
        Self::start(node, members, incarnation, IdentityState::empty(GROUPS), Runs::default())
    }

    /// Starts a copy of this node's directory in a cluster of three.
    fn copy(&self, incarnation: u64) -> Self {
        let runs = self.runs.lock().unwrap().clone();
        Self::start(self.hello.node.0, 3, incarnation, self.identity.state(), runs)
    }

    fn uuid(&self) -> Option<u128> {
        self.identity.state().uuid()
    }

    fn answer(&self, inquiry: Inquiry, request: Vec<u8>) -> Reply {
        self.answer_over(inquiry, request, Channel::Plaintext).unwrap()
    }

    fn answer_over(
        &self,
        mut inquiry: Inquiry,
        mut request: Vec<u8>,
        channel: Channel,
    ) -> Option<Reply> {
        let hello = read_hello(&mut std::mem::take(&mut request)[..].into()).unwrap().unwrap();
        let (mut acceptor, mut input) =
            (Acceptor::new(self.identity.clone(), hello, channel).ok()?, BytesMut::new());
        loop {
            let mut reply = Vec::new();
            if acceptor.on_bytes(&mut request[..].into(), &mut reply).unwrap() {
                reply
                    .extend(self.hello.reply_to_inquiry(&hello, &NodeVersions::default()).unwrap());
            }
            input.extend_from_slice(&reply);
            if let Some(reply) = inquiry.read(&mut input, &mut request).unwrap() {
                return Some(reply);
            }
        }
    }

    /// Dials `other`, and returns the result of each side. Both record an accepted peer.
    fn dial(&self, other: &Self) -> [Result<(), HandshakeError>; 2] {
        self.dial_over(other, self.channel_to(other))
    }

    fn dial_over(&self, other: &Self, channel: Channel) -> [Result<(), HandshakeError>; 2] {
        let (mut request, mut reply, peer) = (Vec::new(), Vec::new(), other.hello.node);
        let session = Session::dial(self.hello, peer);
        let mut dialer = Dialer::new(self.identity.clone(), session, peer, channel, &mut request);
        let hello = read_hello(&mut std::mem::take(&mut request)[..].into()).unwrap().unwrap();
        let mut acceptor = Acceptor::new(other.identity.clone(), hello, channel).unwrap();
        assert_eq!(acceptor.on_bytes(&mut BytesMut::new(), &mut reply), Ok(false));
        let first = std::mem::take(&mut reply);
        assert_eq!(dialer.on_bytes(&mut first[..].into(), &mut request), Ok(None));
        let accepted = acceptor.on_bytes(&mut request[..].into(), &mut reply);
        if accepted == Ok(true) {
            encode_hello(&other.hello, &mut reply);
            self.runs.lock().unwrap().seen.insert(peer.0, other.hello.incarnation);
            other.runs.lock().unwrap().seen.insert(hello.node.0, hello.incarnation);
        }
        let dialed = dialer.on_bytes(&mut reply[..].into(), &mut request);
        [dialed.map(|hello| assert!(hello.is_some())), accepted.map(|is_done| assert!(is_done))]
    }
}

/// Runs the agents of each cluster for `seconds`. A node polls the addresses of its own list.
fn run(lists: &[(&[&Node], &[&Node])], seconds: std::ops::Range<u64>) {
    for now in (100 * seconds.start..100 * seconds.end).map(|tick| Duration::from_millis(10 * tick))
    {
        for (node, list) in
            lists.iter().flat_map(|(nodes, list)| nodes.iter().map(move |it| (it, list)))
        {
            node.identity
                .advance(now)
                .into_iter()
                .for_each(|state| node.identity.stored(state, now));
            if let Some(peers) = node.identity.unstored_peers() {
                node.authenticated.replace(peers.clone());
                node.identity.peers_stored(Some(peers));
            }
            for peer in node.identity.take_polls(now) {
                let found = list.iter().find(|other| other.hello.node == peer);
                let reply = found.and_then(|other| {
                    let (channel, mut request) = (node.channel_to(other), Vec::new());
                    let inquiry = Inquiry::new(node.identity.clone(), peer, channel, &mut request);
                    other.answer_over(inquiry, request, channel)
                });
                node.identity.poll_ended(peer, reply.is_some());
            }
        }
    }
}

fn run_together(nodes: &[&Node]) {
    run(&[(nodes, nodes)], 0..10);
}

/// Returns three connected nodes with the incarnations `first..first + 3`.
fn cluster(first: u64) -> [Node; 3] {
    let nodes = [1, 2, 3].map(|node| Node::founder(node, 3, first + node - 1));
    run_together(&nodes.each_ref());
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        assert_eq!(nodes[one].dial(&nodes[other]), [Ok(()); 2]);
    }
    nodes
}

/// Returns a node of a cluster of `members` that has met them all in an earlier release, when each
/// had its node ID as its incarnation.
fn upgraded(node: u64, members: u64) -> Node {
    let runs = Runs { own: vec![node], seen: (1..=members).map(|peer| (peer, peer)).collect() };
    Node::start(node, members, 10 + node, IdentityState::default(), runs)
}

#[test]
fn a_majority_founds_a_cluster_and_a_late_founder_takes_its_uuid() {
    let [one, two, three] = [1, 2, 3].map(|node| Node::founder(node, 3, 10 + node));
    run_together(&[&one]);
    assert_eq!(one.dial(&two), [Err(HandshakeError::Pending); 2]);
    run(&[(&[&one, &two], &[&one, &two])], 10..11);
    assert!(one.uuid().is_some() && one.uuid() == two.uuid());
    run(&[(&[&one, &three], &[&one, &three])], 11..12);
    assert_eq!((three.uuid(), three.identity.state().joins()), (one.uuid(), false));
    assert_eq!(two.dial(&three), [Ok(()); 2]);
}

#[test]
fn two_clusters_that_are_founded_together_stay_apart() {
    let [one, two] = [1, 2].map(|node| Node::founder(node, 3, 10 + node));
    let others = [1, 2, 3].map(|node| Node::founder(node, 3, 20 + node));
    let list = [&one, &two, &others[2]];
    run(&[(&others.each_ref(), &others.each_ref()), (&[&one, &two], &list)], 0..10);
    let (ours, theirs) = (one.uuid().unwrap(), others[2].uuid().unwrap());
    let mismatches = [(theirs, ours), (ours, theirs)];
    let errors =
        mismatches.map(|(theirs, ours)| Err(HandshakeError::OtherCluster { theirs, ours }));
    assert_eq!(one.dial(&others[2]), errors);
    assert_eq!(two.uuid(), Some(ours));
}

#[test]
fn new_nodes_that_outnumber_a_running_cluster_found_nothing() {
    let old = cluster(10);
    let state = IdentityState::empty(Some(14));
    let new = [4, 5, 6, 7].map(|node| Node::start(node, 7, 20 + node, state, Runs::default()));
    let all = Vec::from_iter(old.iter().chain(&new));
    run(&[(&new.each_ref(), &all), (&old.each_ref(), &old.each_ref())], 10..20);
    assert!(new.iter().all(|node| node.identity.state().needs_restart() && node.uuid().is_none()));
    assert_eq!(new[0].dial(&new[1]), [Err(HandshakeError::Pending); 2]);
}

#[test]
fn nodes_that_are_set_to_join_choose_a_uuid_only_with_a_founder_or_if_all_are() {
    let joiner =
        |node| Node::start(node, 3, 10 + node, IdentityState::empty(None), Runs::default());
    let [one, two, three] = [1, 2, 3].map(joiner);
    run_together(&[&two, &three]);
    assert_eq!((two.uuid(), three.uuid()), (None, None));
    run(&[(&[&one, &two, &three], &[&one, &two, &three])], 10..15);
    assert!(one.uuid().is_some() && [two.uuid(), three.uuid()] == [one.uuid(); 2]);

    let (one, three) = (joiner(1), Node::founder(3, 3, 20));
    run_together(&[&one, &three]);
    assert_eq!([one.uuid(), three.uuid()], [Some(20); 2]);
    assert!(!three.identity.state().joins());
}

#[test]
fn a_survey_tells_a_late_founder_from_a_lost_disk_and_from_other_groups() {
    let ask = |node, peers: &[&Node]| {
        let reply = |peer: &&Node| {
            let mut request = Vec::new();
            let inquiry = Inquiry::before_start(7, NodeId(node), peer.hello.node, &mut request);
            peer.answer(inquiry, request)
        };
        Survey::of(NodeId(node), 3, peers.iter().map(reply).collect())
    };
    let outcome = |survey: Survey, groups| {
        let state = survey.apply(IdentityState::empty(groups), 0);
        (state.uuid().is_some(), state.joins())
    };
    let [one, two] = [1, 2].map(|node| Node::founder(node, 3, 10 + node));
    run_together(&[&one, &two]);
    assert_eq!(one.dial(&two), [Ok(()); 2]);
    assert_eq!(outcome(ask(3, &[&one, &two]), GROUPS), (true, false));
    assert_eq!(outcome(ask(3, &[&one, &two]), Some(10)), (true, true));
    assert_eq!([1, 2].map(|peer| ask(3, &[&one]).uuid_of(NodeId(peer))), [one.uuid(), None]);
    assert_eq!(outcome(ask(3, &[&one]), GROUPS), (false, false), "it may be a stranger");
    let [one, two, _] = cluster(20);
    assert_eq!(outcome(ask(3, &[&one, &two]), GROUPS), (true, true));
}

#[test]
fn a_copy_of_the_cluster_is_refused_but_an_old_copy_of_a_node_learns_of_its_rollback() {
    let original = cluster(10);
    let copy = [0, 1, 2].map(|place| original[place].copy(20 + place as u64));
    assert_eq!((copy[0].dial(&copy[2]), copy[1].dial(&copy[2])), ([Ok(()); 2], [Ok(()); 2]));
    let refused = [Err(HandshakeError::Contradiction), Err(HandshakeError::RefusedByPeer)];
    assert_eq!(original[0].dial(&copy[2]), refused);
    // With a second witness, it is this process that is out of date.
    assert_eq!(original[0].dial(&copy[1]), [Ok(()); 2]);

    let restarted = [1, 2].map(|place| original[place].copy(30 + place as u64));
    assert_eq!(restarted[0].dial(&restarted[1]), [Ok(()); 2]);
    assert_eq!(restarted[0].dial(&copy[2]), [Err(HandshakeError::Diverged); 2]);
    let rolled_back = original[2].copy(40);
    assert_eq!(restarted[0].dial(&rolled_back), [Ok(()); 2]);
}

#[test]
fn a_node_that_lost_its_vote_does_not_choose_a_second_uuid() {
    let [one, two, three] = [1, 2, 3].map(|node| upgraded(node, 3));
    run_together(&[&one, &two]);
    let emptied = Node::founder(2, 3, 30);
    run_together(&[&emptied, &three]);
    assert_eq!((emptied.uuid(), three.uuid()), (None, None));
    assert_eq!(emptied.dial(&three), [Ok(()); 2]);
    run(&[(&[&one, &emptied, &three], &[&one, &emptied, &three])], 10..15);
    assert!(one.uuid().is_some() && [emptied.uuid(), three.uuid()] == [one.uuid(); 2]);
}
