//! Node crashes.

use std::collections::HashSet;

use engine::shard_of;

use crate::NANOS_PER_MS;
use crate::cluster::Cluster;
use crate::network::Conn;
use crate::plant::Plant;
use crate::queue::Event;

impl Cluster {
    /// Crashes the node of the shard at `place`, and schedules its restart. With `silent`, as in a
    /// power failure, peers and clients are not told that their connections have closed.
    pub(crate) fn kill(&mut self, place: usize, silent: bool) {
        let node = place % self.plan.nodes;
        if self.nodes[node].host.is_none() {
            return;
        }
        self.trace.note(self.now, &[6, node as u64], || {
            format!("node {} {}", node + 1, if silent { "loses power" } else { "is killed" })
        });
        self.note_stopped_replicas(node);
        self.plan.places(node).for_each(|place| self.kill_shard(place));
        self.stop_server(node);
        self.splits.note_crash(node);
        self.interrupt_calls(node);
        self.stop_service(node);
        for group in self.groups() {
            let checked = self.check_durable(group);
            self.require(checked);
        }
        self.end_connections(node, silent);
        if !silent {
            self.disconnect_clients(node);
        }
        let longest = [40, 3000][self.rng.index(2)];
        let down = if self.healed.is_some() { 100 } else { self.rng.between(1, longest) };
        self.queue.push(self.now + down * NANOS_PER_MS, Event::Start { node });
    }

    /// Crashes one shard. Its writes in flight may be torn.
    fn kill_shard(&mut self, place: usize) {
        let shards = self.plan.shards_of(place);
        let shard = &mut self.nodes[place];
        self.leases.keep_counts(shard);
        let Some(host) = shard.host.take() else { return };
        (shard.crash_at, shard.turn_at, shard.write_fails) = (None, None, false);
        shard.resume(self.now);
        for write in &host.writes {
            shard.disk.borrow_mut().tear(write, &mut self.rng);
        }
        drop(host);
        let checked = shard.inspect(&self.plan);
        if let Some(log) = &shard.log {
            let ours = |group| shard_of(group, shards) == shard.shard;
            self.oracle.record_crash(shard.node, ours, |group, index| log.committed(group, index));
        }
        self.require(checked);
    }

    fn end_connections(&mut self, node: usize, silent: bool) {
        let nodes = self.plan.nodes;
        let of_node = |(id, c): (&u64, &Conn)| {
            let ours = [c.nodes[0] % nodes == node, c.nodes[1] % nodes == node];
            let id = *id;
            (0..2).filter(move |side| ours[*side]).map(move |side| (id, side))
        };
        let mut conns: Vec<(u64, usize)> = self.network.conns.iter().flat_map(of_node).collect();
        if self.plant == Some(Plant::HashOrder) {
            conns = conns.into_iter().collect::<HashSet<_>>().into_iter().collect();
        }
        let relayed = self.network.conns.iter().filter(|(_, c)| c.via == Some(node));
        for conn in Vec::from_iter(relayed.map(|(conn, _)| *conn)) {
            self.network.reset(self.now, conn, &mut self.queue);
        }
        for (conn, side) in conns {
            self.network.close(self.now, conn, side, silent, &mut self.queue);
        }
    }
}
