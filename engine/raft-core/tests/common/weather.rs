//! Persistent faults: partitions, frozen clocks, stalled disks and power loss.

use super::cluster::Cluster;

/// The active faults and their remaining duration in steps.
pub(crate) struct Faults {
    /// `cut[from][to]`: the link drops all messages.
    pub(super) cut: Vec<Vec<bool>>,
    /// Nodes whose clock is frozen.
    pub(super) frozen: Vec<bool>,
    /// Nodes whose disk completes no writes.
    pub(super) stalled: Vec<bool>,
    /// Most appends are dropped but votes are not, so leaders change and little is replicated.
    pub(super) starved: bool,
    steps_left: usize,
}

impl Faults {
    pub(super) fn new(size: usize) -> Self {
        let cut = vec![vec![false; size]; size];
        let (frozen, stalled) = (vec![false; size], vec![false; size]);
        Self { cut, frozen, stalled, starved: false, steps_left: 100 }
    }

    pub(super) fn clear(&mut self) {
        self.cut.iter_mut().flatten().for_each(|cut| *cut = false);
        self.frozen.fill(false);
        self.stalled.fill(false);
        self.starved = false;
    }
}

impl Cluster {
    /// Counts down the active faults, or draws the next. Most faults target the leader.
    pub(super) fn update_faults(&mut self) {
        if self.faults.steps_left > 0 {
            self.faults.steps_left -= 1;
            return;
        }
        self.faults.steps_left = 10 + self.random.below(200);
        if self.random.permille(700) {
            self.faults.clear();
        }
        let any = self.random.below(self.size());
        let victim = self.leader().filter(|_| self.random.permille(600)).unwrap_or(any);
        match self.random.below(12) {
            0..2 => self.faults.clear(),
            2..4 => {
                self.cut_off(victim, true, true);
                self.faults.frozen[victim] = self.random.permille(500);
            }
            4 => self.cut_off(victim, true, false),
            5 => self.cut_off(victim, false, true),
            6 => self.split(),
            7 => self.faults.stalled[victim] = true,
            8 => self.cut_power(),
            9..11 => self.faults.starved = true,
            _ => {
                let (a, b) = (victim, self.random.below(self.size()));
                (self.faults.cut[a][b], self.faults.cut[b][a]) = (true, true);
            }
        }
    }

    fn cut_off(&mut self, node: usize, inbound: bool, outbound: bool) {
        for other in 0..self.size() {
            self.faults.cut[other][node] |= inbound;
            self.faults.cut[node][other] |= outbound;
        }
    }

    fn split(&mut self) {
        let side: Vec<bool> = (0..self.size()).map(|_| self.random.permille(500)).collect();
        for (from, row) in self.faults.cut.iter_mut().enumerate() {
            for (to, cut) in row.iter_mut().enumerate() {
                *cut |= side[from] != side[to];
            }
        }
    }

    /// Crashes all nodes at once and restarts them from their disks.
    fn cut_power(&mut self) {
        for n in 0..self.size() {
            self.crash(n);
        }
        for n in 0..self.size() {
            assert!(!self.is_up(n));
            self.start(n);
        }
    }
}
