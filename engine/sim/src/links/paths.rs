//! Health reports and relays. The choice of path is the real one, and the network is the relay.

use std::collections::BTreeMap;

use multi_raft::PeerShard;
use net::Bulk;
use net::flow::Class;
use net::health::{LinkId, Monitor, Segments};
use net::relay::{Path, Step};

use super::{DIAL_WAIT, PeerLink, PeerLinks, State, Wire};
use crate::Nanos;
use crate::network::Network;

impl PeerLink {
    fn id(&self) -> LinkId {
        (self.peer.node(), self.peer.shard())
    }
}

impl PeerLinks {
    pub(crate) fn segments(&self, network: &Network) -> BTreeMap<LinkId, Segments> {
        let totals = |link: &PeerLink| Some((link.id(), network.segments(link.conn()?)?));
        self.links.iter().filter_map(totals).collect()
    }

    pub(crate) fn push_report(&mut self, id: LinkId, report: Vec<u8>) {
        if let Some(link) = self.links.iter_mut().find(|link| link.id() == id && link.is_up()) {
            Bulk::Note(report.into()).seal_into(link.sender.queue(Class::Urgent));
            link.is_asking = true;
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
        for link in self.links.iter_mut().filter(|link| link.peer.node() > own) {
            let is_relayed = link.conn().is_some_and(|(conn, _)| wire.network.is_relayed(conn));
            let path = match (&link.state, is_relayed) {
                (State::Down { redial_at: None }, _) | (State::Handshaking { .. }, true) => {
                    continue;
                }
                (State::Up { .. }, true) => Path::Relayed,
                (State::Up { .. }, false) => Path::Direct,
                _ => Path::Down,
            };
            let peer = link.peer.node();
            let [from, to] = [own, peer].map(|node| wire.network.place_of(node, link.number));
            match link.finder.check(path) {
                Some(Step::Relay { attempt }) => {
                    let Some(relay) = health.relay_for(peer, attempt) else { continue };
                    link.conn().into_iter().for_each(|(conn, side)| wire.close(conn, side));
                    let via = Some(relay.0 as usize - 1);
                    let conn = wire.network.dial(wire.now, [from, to], via, wire.queue);
                    link.state = State::Dialing { conn, until: now + DIAL_WAIT };
                }
                Some(Step::Probe) if wire.network.connects(from, to) => {
                    if link.finder.probe_succeeded() {
                        link.conn().into_iter().for_each(|(conn, side)| wire.close(conn, side));
                        link.down(own, now);
                        closed.push(link.peer);
                    }
                }
                Some(Step::Probe) | None => {}
            }
        }
        closed
    }
}
