//! Derives the order that a history requires of its transactions.
//!
//! Nodes of the graph are the transactions, followed by junctions. A junction connects each of
//! many transactions to each of many others with a linear number of edges.

use std::collections::HashMap;

use super::graph::{Edge, Graph};
use super::history::{Append, History, Id, List};
use super::{Anomaly, AnomalyKind, Key, Outcome, Summary};

/// Why one transaction precedes another.
#[derive(Clone, Copy, Debug)]
enum Reason {
    WriteWrite(Key),
    WriteRead(Key),
    ReadWrite(Key),
    RealTime,
    Connection,
    /// The edge leaves a junction. The edge into the junction has the reason.
    Junction,
}

/// The appends to one key, matched with its longest read.
struct Versions {
    /// The writer of each element of [`List::order`].
    writers: Vec<Id>,
    /// Appends that no read returned.
    unread: Vec<Append>,
}

pub(super) fn check(history: &History) -> Result<Summary, Anomaly> {
    let transactions = history.transactions();
    let mut committed: Vec<bool> =
        transactions.iter().map(|t| matches!(t.outcome, Outcome::Ok { .. })).collect();
    let mut all_versions = Vec::new();
    for (&key, list) in history.lists() {
        let versions = versions(history, key, list)?;
        check_reads(history, key, list, &versions)?;
        versions.writers.iter().for_each(|&writer| committed[writer] = true);
        all_versions.push(versions);
    }

    let mut graph = Graph::new(transactions.len());
    for ((&key, list), versions) in history.lists().iter().zip(&all_versions) {
        add_key_edges(&mut graph, key, list, versions, &committed);
    }
    add_real_time_edges(&mut graph, history, &committed);
    add_connection_edges(&mut graph, history, &committed);

    let mut summary = Summary { edges: graph.edge_count(), ..Summary::default() };
    if let Some(cycle) = graph.short_cycle() {
        return Err(explain_cycle(history, &cycle));
    }
    for (transaction, committed) in transactions.iter().zip(committed) {
        match transaction.outcome {
            Outcome::Ok { .. } => summary.ok += 1,
            Outcome::Failed => summary.failed += 1,
            Outcome::Unknown => {
                summary.unknown += 1;
                summary.unknown_committed += usize::from(committed);
            }
        }
    }
    Ok(summary)
}

/// Finds the one append behind each element of the longest read.
fn versions(history: &History, key: Key, list: &List) -> Result<Versions, Anomaly> {
    let mut appends = list.appends.clone();
    appends.sort_by_key(|append| append.element);
    if let Some(pair) = appends.windows(2).find(|pair| pair[0].element == pair[1].element) {
        let text = format!("the workload appended {} to key {key} twice", pair[0].element);
        let writers = [pair[0].writer, pair[1].writer];
        return Err(history.explain(AnomalyKind::InvalidHistory, text, &writers));
    }
    let reader = list.longest_reader;
    let mut was_read = vec![false; appends.len()];
    let mut writers = Vec::with_capacity(list.order.len());
    let mut previous = None;
    for &element in &list.order {
        let anomaly = |kind, problem: &str, involved: &[Id]| {
            let text = format!("T{reader} read {element} in key {key}{problem}");
            Err(history.explain(kind, text, involved))
        };
        let Ok(at) = appends.binary_search_by_key(&element, |append| append.element) else {
            return anomaly(AnomalyKind::UnknownElement, ", which nobody appended", &[reader]);
        };
        let Append { writer, follows, .. } = appends[at];
        if std::mem::replace(&mut was_read[at], true) {
            return anomaly(AnomalyKind::Duplicate, " twice", &[writer, reader]);
        }
        if history.transactions()[writer].outcome == Outcome::Failed {
            let problem = ", but its append failed";
            return anomaly(AnomalyKind::FailedAppendRead, problem, &[writer, reader]);
        }
        if follows.is_some() && follows != previous {
            let problem = ", but not directly after its transaction's previous append";
            return anomaly(AnomalyKind::Internal, problem, &[writer, reader]);
        }
        writers.push(writer);
        previous = Some(element);
    }
    let unread = appends.iter().zip(was_read).filter(|(_, read)| !read).map(|(&append, _)| append);
    Ok(Versions { writers, unread: unread.collect() })
}

/// Finds reads of a transaction's own later appends, and lost appends.
fn check_reads(history: &History, key: Key, list: &List, found: &Versions) -> Result<(), Anomaly> {
    // An own append earlier in the list is found as a cycle.
    let last_writer = |length: usize| found.writers[..length].last().copied();
    if let Some(read) = list.reads.iter().find(|r| last_writer(r.length) == Some(r.reader)) {
        let text = format!("T{} read its own append to key {key} before making it", read.reader);
        return Err(history.explain(AnomalyKind::Internal, text, &[read.reader]));
    }
    let transactions = history.transactions();
    let readers = list.reads.iter().map(|read| read.reader);
    let Some(reader) = readers.max_by_key(|&reader| transactions[reader].started) else {
        return Ok(());
    };
    let started = transactions[reader].started;
    for &Append { element, writer, .. } in &found.unread {
        if matches!(transactions[writer].outcome, Outcome::Ok { ended } if ended < started) {
            let text = format!(
                "T{writer} appended {element} to key {key} before T{reader} started, \
                 but no read returned it"
            );
            return Err(history.explain(AnomalyKind::LostAppend, text, &[writer, reader]));
        }
    }
    Ok(())
}

fn add_key_edges(
    graph: &mut Graph<Reason>,
    key: Key,
    list: &List,
    Versions { writers, unread }: &Versions,
    committed: &[bool],
) {
    for pair in writers.windows(2) {
        graph.add(pair[0], pair[1], Reason::WriteWrite(key));
    }
    // The transactions that precede every unread append.
    let mut before = Vec::from_iter(writers.last().map(|&last| (last, Reason::WriteWrite(key))));
    for read in &list.reads {
        if let Some(&writer) = writers[..read.length].last() {
            graph.add(writer, read.reader, Reason::WriteRead(key));
        }
        match writers.get(read.length) {
            Some(&next) => graph.add(read.reader, next, Reason::ReadWrite(key)),
            None => before.push((read.reader, Reason::ReadWrite(key))),
        }
    }

    let mut after: Vec<Id> = unread.iter().map(|a| a.writer).filter(|&id| committed[id]).collect();
    if after.is_empty() {
        return;
    }
    after.sort_unstable();
    // A transaction on both sides would reach itself through a junction, so it takes that place.
    let both = before.iter().copied().find(|(id, _)| after.binary_search(id).is_ok());
    let (middle, onward) = both.unwrap_or_else(|| (graph.add_junction(), Reason::Junction));
    before.into_iter().for_each(|(id, reason)| graph.add(id, middle, reason));
    after.into_iter().for_each(|id| graph.add(middle, id, onward));
}

/// Adds a chain of junctions, one per reply in time order. A transaction leads to the junction of
/// its reply, and follows the last junction before its start.
fn add_real_time_edges(graph: &mut Graph<Reason>, history: &History, committed: &[bool]) {
    let transactions = history.transactions().iter().enumerate();
    let mut replies: Vec<(u64, Id)> = Vec::new();
    for (id, transaction) in transactions.clone() {
        if let Outcome::Ok { ended } = transaction.outcome {
            replies.push((ended, id));
        }
    }
    replies.sort_unstable();
    let mut junctions = Vec::with_capacity(replies.len());
    for &(_, id) in &replies {
        let junction = graph.add_junction();
        graph.add(id, junction, Reason::RealTime);
        if let Some(&previous) = junctions.last() {
            graph.add(previous, junction, Reason::Junction);
        }
        junctions.push(junction);
    }
    for (id, transaction) in transactions.filter(|&(id, _)| committed[id]) {
        let earlier = replies.partition_point(|&(ended, _)| ended < transaction.started);
        if let Some(&junction) = junctions[..earlier].last() {
            graph.add(junction, id, Reason::Junction);
        }
    }
}

fn add_connection_edges(graph: &mut Graph<Reason>, history: &History, committed: &[bool]) {
    let mut last_acknowledged = HashMap::new();
    for (id, transaction) in history.transactions().iter().enumerate() {
        let Some(connection) = transaction.connection.filter(|_| committed[id]) else { continue };
        if let Some(&previous) = last_acknowledged.get(&connection) {
            graph.add(previous, id, Reason::Connection);
        }
        if transaction.outcome != Outcome::Unknown {
            last_acknowledged.insert(connection, id);
        }
    }
}

fn explain_cycle(history: &History, cycle: &[Edge<Reason>]) -> Anomaly {
    let edges: Vec<_> = cycle.iter().filter(|e| !matches!(e.label, Reason::Junction)).collect();
    let involved: Vec<Id> = edges.iter().map(|edge| edge.from).collect();
    let mut text = format!("{} transactions each precede the next", edges.len());
    for (n, edge) in edges.iter().enumerate() {
        let (a, b) = (edge.from, involved[(n + 1) % involved.len()]);
        text += "\n  ";
        text += &match edge.label {
            Reason::WriteWrite(key) => format!("ww: T{a} appended to key {key} before T{b} did"),
            Reason::WriteRead(key) => format!("wr: T{a} appended to key {key} and T{b} read it"),
            Reason::ReadWrite(key) => format!("rw: T{a} read key {key} without T{b}'s append"),
            Reason::Connection => format!("connection: T{a} was sent before T{b}"),
            Reason::RealTime | Reason::Junction => {
                format!("real time: T{a} ended before T{b} started")
            }
        };
    }
    history.explain(AnomalyKind::Cycle, text, &involved)
}
