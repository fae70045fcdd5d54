//! Tests of three monitors that exchange their reports at once.

use super::report::LinkReport;
use super::*;

const MS: Duration = Duration::from_millis(1);

#[derive(Default)]
struct Cluster {
    monitors: [Monitor; 3],
    now: Duration,
    /// The time of each node's writes. Zero for an idle node.
    disk_ms: [u32; 3],
    done_at: [Duration; 3],
    lagging: [bool; 3],
    /// The links that lose a fifth of their segments, each with its lower node first.
    lossy: Vec<(usize, usize)>,
}

fn id(node: usize) -> LinkId {
    (NodeId(node as u64), 0)
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self { disk_ms: [1; 3], ..Self::default() };
        for (own, monitor) in cluster.monitors.iter_mut().enumerate() {
            (0..3).filter(|it| *it != own).for_each(|it| monitor.connected(id(it), false));
        }
        cluster
    }

    /// Returns which nodes have a penalty afterwards.
    fn run(&mut self, seconds: u32) -> [bool; 3] {
        for _ in 0..seconds * 1000 {
            self.now += MS;
            (0..3).for_each(|node| self.step(node));
        }
        self.monitors.each_ref().map(|monitor| monitor.penalty() != Penalty::default())
    }

    fn step(&mut self, node: usize) {
        let (monitor, now) = (&mut self.monitors[node], self.now);
        if now >= self.done_at[node] {
            monitor.disk().durable(1, now);
            if self.disk_ms[node] > 0 || monitor.wants_disk_probe() {
                monitor.disk().submitted(1, now);
                self.done_at[node] = now + MS * self.disk_ms[node];
            }
        }
        if !monitor.is_due(now) {
            return;
        }
        let segments = |(peer, _): LinkId| {
            let (peer, sent) = (peer.0 as usize, now.as_millis() as u32 / 50);
            let is_lossy = self.lossy.contains(&(peer.min(node), peer.max(node)));
            Some(Segments::new(sent, if is_lossy { sent / 5 } else { 0 }))
        };
        for ((to, _), report) in monitor.check(now, self.lagging[node], 0, segments) {
            assert!(self.monitors[to.0 as usize].receive(id(node), &report, now));
        }
    }
}

#[test]
fn a_slow_disk_keeps_its_penalty_for_longer_after_each_relapse() {
    let mut cluster = Cluster::new();
    for hold in [20, 40, 80] {
        cluster.disk_ms = [1, 200, 1];
        assert_eq!(cluster.run(4), [false, true, false]);
        assert_eq!(cluster.monitors[1].impairment(), Some(Impairment::SlowDisk));
        cluster.disk_ms = [0; 3];
        assert_eq!(cluster.run(hold), [false, true, false]);
        assert_eq!(cluster.monitors[1].impairment(), None, "probes show the recovery");
        assert_eq!(cluster.run(6), [false; 3]);
    }
}

#[test]
fn a_fault_of_all_nodes_penalizes_none() {
    for disk_ms in [[200; 3], [150, 200, 400], [9000, 11_000, 13_000], [200, 0, 0]] {
        let mut cluster = Cluster::new();
        cluster.run(2);
        (cluster.disk_ms, cluster.lagging) = (disk_ms, [true; 3]);
        cluster.lossy = vec![(0, 1), (0, 2), (1, 2)];
        (0..6).for_each(|_| assert_eq!(cluster.run(10), [false; 3], "{disk_ms:?}"));
    }
}

#[test]
fn loss_is_blamed_on_the_node_that_all_lossy_links_share() {
    let mut cluster = Cluster { lossy: vec![(0, 2)], ..Cluster::new() };
    assert_eq!(cluster.run(10), [false; 3]);
    cluster.lossy.push((1, 2));
    assert_eq!(cluster.run(4), [false, false, true]);
    assert_eq!(cluster.monitors[2].impairment(), Some(Impairment::PacketLoss));
}

#[test]
fn only_lasting_lag_is_penalized() {
    let mut cluster = Cluster { lagging: [true, false, false], ..Cluster::new() };
    assert_eq!(cluster.run(4), [false; 3]);
    assert_eq!(cluster.run(2), [true, false, false]);
}

#[test]
fn a_long_queue_is_no_stall_while_it_moves() {
    let mut timer = DiskTimer::default();
    timer.submitted(9, Duration::ZERO);
    timer.durable(1, 1500 * MS);
    timer.durable(1, 3000 * MS);
    assert_eq!([3000, 3500].map(|millis| timer.is_stalled(millis * MS)), [false, true]);
}

#[test]
fn a_hanging_write_is_reported_but_slow_commands_are_not_disk_time() {
    let mut cluster = Cluster { disk_ms: [1, 1, 60_000], ..Cluster::new() };
    cluster.run(3);
    let seen = cluster.monitors[0].conditions(NodeId(0)).last().unwrap();
    assert_eq!(seen.impairment, Some(Impairment::StalledDisk));
    let mut timer = DiskTimer::default();
    timer.submitted(1, Duration::ZERO);
    timer.worked(300 * MS);
    timer.durable(1, 302 * MS);
    assert_eq!(timer.take_sample(400 * MS), Some((2000, 2000)));
}

#[test]
fn a_peer_relays_once_its_direct_connection_has_settled() {
    let mut cluster = Cluster::new();
    cluster.monitors[0].connected(id(1), true);
    cluster.monitors[1].connected(id(0), true);
    assert_eq!(cluster.run(2), [true, true, false]);
    assert_eq!(cluster.monitors[0].relay_for(NodeId(1), 0), None);
    cluster.run(2);
    assert_eq!(cluster.monitors[0].relay_for(NodeId(1), 7), Some(NodeId(2)));
    assert_eq!(cluster.monitors[0].relay_for(NodeId(2), 0), None, "that would be three hops");
}

#[test]
fn the_bytes_of_a_health_report_do_not_change() {
    let words = [90, 2, 5000, 4000, 3, 1, 6, 200, 300, 7, 22, 1, 1234, 2, 0, 0x300, !63, 1 << 63];
    let bytes = [&[0x48], words.map(u64::to_le_bytes).as_flattened()].concat();
    let link = LinkReport { sent: 90, lost: 2, clock_micros: 5000, echo_micros: 4000 };
    let report = Report {
        impairment: Some(Impairment::SlowDisk),
        penalty: Penalty { is_impaired: true, distance: 6 },
        disk_micros: 200,
        disk_peak_micros: 300,
        disk_age: 7,
        loss_per_mille: 22,
        has_lagged: true,
        load: 1234,
        direct: vec![NodeId(8), NodeId(9), NodeId(u64::MAX)],
        lacks_space: false,
    };
    assert_eq!(report.encode(link), bytes);
    let full = Report { lacks_space: true, ..report.clone() };
    assert_eq!(full.encode(link), [&bytes[..], &1u64.to_le_bytes()].concat());
    assert_eq!(Report::decode(&full.encode(link)), Some((full, link)));
    assert_eq!(Report::decode(&[&bytes[..], b"later"].concat()), Some((report, link)));
    assert!((0..bytes.len()).all(|end| Report::decode(&bytes[..end]).is_none()));
}

#[test]
fn a_report_grows_by_two_bits_per_node() {
    let sizes = [3, 9, 30, 100].map(|nodes| {
        let report = Report { direct: (2..=nodes).map(NodeId).collect(), ..Report::default() };
        report.encode(LinkReport::default()).len()
    });
    assert_eq!(sizes, [129, 129, 129, 145]);
}
