//! Health reports and relays. The choice of path is the real one, and the network is the relay.

use std::collections::BTreeMap;

use multi_raft::PeerShard;
use net::Bulk;
use net::health::{LinkId, Monitor, Segments};
use net::relay::{Path, Step};

use super::{DIAL_WAIT, Lane, Lanes, State, Wire};
use crate::Nanos;
use crate::network::Network;

impl Lane {
    fn id(&self) -> LinkId {
        (self.peer.node(), self.peer.shard())
    }
}

impl Lanes {
    pub(crate) fn segments(&self, network: &Network) -> BTreeMap<LinkId, Segments> {
        let totals = |lane: &Lane| Some((lane.id(), network.segments(lane.conn()?)?));
        self.lanes.iter().filter_map(totals).collect()
    }

    pub(crate) fn push_report(&mut self, id: LinkId, report: Vec<u8>) {
        if let Some(lane) = self.lanes.iter_mut().find(|lane| lane.id() == id && lane.is_up()) {
            Bulk::Note(report.into()).seal_into(&mut lane.bulk);
            lane.asking = true;
        }
    }

    /// Dials through relays. Returns the peers whose relayed connections it has closed.
    pub(crate) fn check_paths(
        &mut self,
        health: &Monitor,
        now: Nanos,
        wire: &mut Wire<'_>,
    ) -> Vec<PeerShard> {
        let (own, mut closed) = (self.own.node, Vec::new());
        for lane in self.lanes.iter_mut().filter(|lane| lane.peer.node() > own) {
            let is_relayed = lane.conn().is_some_and(|(conn, _)| wire.network.is_relayed(conn));
            let path = match (&lane.state, is_relayed) {
                (State::Down { again: None }, _) | (State::Greeting { .. }, true) => continue,
                (State::Up { .. }, true) => Path::Relayed,
                (State::Up { .. }, false) => Path::Direct,
                _ => Path::Down,
            };
            let peer = lane.peer.node();
            let [from, to] = [own, peer].map(|node| wire.network.place_of(node, lane.number));
            match lane.finder.check(path) {
                Some(Step::Relay { attempt }) => {
                    let Some(relay) = health.relay_for(peer, attempt) else { continue };
                    lane.conn().into_iter().for_each(|(conn, side)| wire.close(conn, side));
                    let via = Some(relay.0 as usize - 1);
                    let conn = wire.network.dial(wire.now, [from, to], via, wire.queue);
                    lane.state = State::Dialing { conn, until: now + DIAL_WAIT };
                }
                Some(Step::Probe) if wire.network.connects(from, to) => {
                    if lane.finder.probe_succeeded() {
                        lane.conn().into_iter().for_each(|(conn, side)| wire.close(conn, side));
                        lane.down(own, now);
                        closed.push(lane.peer);
                    }
                }
                Some(Step::Probe) | None => {}
            }
        }
        closed
    }
}
