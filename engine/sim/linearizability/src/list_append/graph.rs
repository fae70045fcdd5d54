//! A directed graph with a search for a short cycle.

use std::collections::VecDeque;

/// Nodes of a cycle from which a shorter one is searched. Each search may visit the whole graph.
const SHORTENING_ATTEMPTS: usize = 8;

#[derive(Clone, Copy, Debug)]
pub(super) struct Edge<L> {
    pub(super) from: usize,
    to: usize,
    pub(super) label: L,
}

/// Ordinary nodes, followed by junctions, which do not count towards the length of a cycle.
/// Junctions alone must not form a cycle.
pub(super) struct Graph<L> {
    ordinary: usize,
    /// For each node, its most recently added edge.
    first: Vec<Option<usize>>,
    /// Each edge with the next edge from the same node.
    edges: Vec<(Edge<L>, Option<usize>)>,
}

#[derive(Clone, Copy, PartialEq)]
enum Visit {
    New,
    OnPath,
    Done,
}

impl<L: Copy> Graph<L> {
    pub(super) fn new(ordinary: usize) -> Self {
        Self { ordinary, first: vec![None; ordinary], edges: Vec::new() }
    }

    pub(super) fn add_junction(&mut self) -> usize {
        self.first.push(None);
        self.first.len() - 1
    }

    /// Adds an edge, unless it leads from a node to itself.
    pub(super) fn add(&mut self, from: usize, to: usize, label: L) {
        if from != to {
            let next = self.first[from].replace(self.edges.len());
            self.edges.push((Edge { from, to, label }, next));
        }
    }

    pub(super) fn edge_count(&self) -> usize {
        self.edges.len()
    }

    /// Returns the edges of a cycle in order, if there is one. It is not always the shortest.
    pub(super) fn short_cycle(&self) -> Option<Vec<Edge<L>>> {
        let mut best = self.shortest_cycle_through(self.node_on_cycle()?)?;
        let mut tried = vec![best[0].from];
        for _ in 0..SHORTENING_ATTEMPTS {
            let Some(start) = self.ordinary_nodes(&best).find(|n| !tried.contains(n)) else {
                break;
            };
            tried.push(start);
            // No longer than `best`, which also passes through `start`.
            best = self.shortest_cycle_through(start)?;
        }
        Some(best)
    }

    fn ordinary_nodes(&self, cycle: &[Edge<L>]) -> impl Iterator<Item = usize> {
        cycle.iter().map(|edge| edge.from).filter(|&node| node < self.ordinary)
    }

    /// Returns an ordinary node on a cycle, by depth-first search.
    fn node_on_cycle(&self) -> Option<usize> {
        let mut visits = vec![Visit::New; self.first.len()];
        // Each node of the current path with its next unexplored edge.
        let mut path = Vec::new();
        for root in 0..self.ordinary {
            if visits[root] == Visit::New {
                visits[root] = Visit::OnPath;
                path.push((root, self.first[root]));
            }
            while let Some((node, unexplored)) = path.last_mut() {
                let Some(at) = *unexplored else {
                    visits[*node] = Visit::Done;
                    path.pop();
                    continue;
                };
                let (Edge { to, .. }, next) = self.edges[at];
                *unexplored = next;
                match visits[to] {
                    Visit::New => {
                        visits[to] = Visit::OnPath;
                        path.push((to, self.first[to]));
                    }
                    Visit::OnPath => {
                        let mut nodes = path.iter().rev().map(|&(node, _)| node);
                        return nodes.find(|&node| node < self.ordinary);
                    }
                    Visit::Done => {}
                }
            }
        }
        None
    }

    /// Breadth-first search in which entering a junction costs nothing.
    fn shortest_cycle_through(&self, start: usize) -> Option<Vec<Edge<L>>> {
        let mut reached_by: Vec<Option<usize>> = vec![None; self.first.len()];
        let mut queue = VecDeque::from([start]);
        while reached_by[start].is_none() {
            let mut unexplored = self.first[queue.pop_front()?];
            while let Some(at) = unexplored {
                let (Edge { to, .. }, next) = self.edges[at];
                unexplored = next;
                if reached_by[to].is_none() {
                    reached_by[to] = Some(at);
                    if to < self.ordinary { queue.push_back(to) } else { queue.push_front(to) }
                }
            }
        }
        let mut cycle = vec![self.edges[reached_by[start]?].0];
        while let Some(edge) = cycle.last().filter(|edge| edge.from != start) {
            cycle.push(self.edges[reached_by[edge.from]?].0);
        }
        cycle.reverse();
        Some(cycle)
    }
}
