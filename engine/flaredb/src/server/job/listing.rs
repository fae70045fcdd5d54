//! Fetches the result of a [`Listing`] from the leaders of its groups.

use bytes::Bytes;
use engine::{Op, RequestError};

use super::{Cluster, FanOut, Next, Outcomes, Outgoing, Request, without_redirect};
use crate::command::{KeyScan, Merge};
use crate::kv::databases::in_database;
use crate::kv::{Answer, Query, failure};
use crate::server::listings::{Kind, Listed, Listing};
use crate::state::scans::ScanPage;

/// Runs a [`FanOut`] in rounds.
#[derive(Debug)]
pub(super) struct ListingJob {
    listing: Listing,
    fan_out: FanOut,
    /// The index that the fan-out has for each request of the round.
    indexes: Vec<usize>,
}

impl ListingJob {
    pub(super) fn new(listing: Listing, Cluster { table, unix_ms, .. }: Cluster<'_>) -> Self {
        let read = |database, query| Op::Read(in_database(database, query, unix_ms));
        let slots = listing.slots();
        let mut fan_out = match listing.kind().clone() {
            Kind::Page { query, cursor } => {
                let (Some(page), Some((_, Query::Scan { count, only, pattern, .. }))) =
                    (ScanPage::within(slots, cursor), Query::decode(&query))
                else {
                    unreachable!("the command checked its cursor")
                };
                let query = Query::Scan { from: page.from, count, only, pattern }.encode(unix_ms);
                FanOut::of_page(page, &Op::Read(query), table)
            }
            Kind::Keys { pattern, limit } => {
                let scan = KeyScan { limit, ..KeyScan::matching(pattern, unix_ms) };
                FanOut::of_keys(scan, &slots, table)
            }
            Kind::Size(database) => {
                let requests = Request::for_slots(&slots, &read(database, Query::Size), table);
                FanOut::new(Merge::Sum, requests)
            }
            Kind::Random(database, from) => {
                let ask =
                    |((group, _), _)| Request::new(group, read(database, Query::Random(from)));
                FanOut::new(Merge::Any(from), table.divide(&slots).into_iter().map(ask).collect())
            }
        };
        fan_out.forward_all();
        Self { listing, fan_out, indexes: Vec::new() }
    }

    pub(super) fn start(&mut self, cluster: Cluster<'_>) -> Next {
        let next = self.fan_out.start(cluster);
        self.send(vec![next])
    }

    /// Continues with the outcomes of the last round. The job finishes with an empty reply.
    pub(super) fn resume(&mut self, outcomes: Outcomes, cluster: Cluster<'_>) -> Next {
        let all = std::mem::take(&mut self.indexes).into_iter().zip(outcomes);
        let next = Vec::from_iter(all.map(|(index, it)| self.fan_out.resume(index, it, cluster)));
        self.send(next)
    }

    fn send(&mut self, steps: Vec<Next>) -> Next {
        let mut requests = Vec::new();
        for step in steps {
            let Next::Continue(outgoing) = step else { continue };
            for Outgoing { index, group, op, .. } in outgoing {
                self.indexes.push(index);
                requests.push((group, op));
            }
        }
        match self.fan_out.failure() {
            _ if !requests.is_empty() => Next::Send(requests.into()),
            // Only the entry that advances a clock can be uncertain.
            Some(RequestError::Uncertain { .. }) => Next::Finish(Err(RequestError::NoLeader)),
            Some(error) => Next::Finish(Err(without_redirect(error))),
            None => Next::Finish(Ok(Bytes::new())),
        }
    }

    /// Returns the call of a finished job with its result, or with the error of a group.
    pub(super) fn into_result(self) -> (Listing, Result<Listed, Bytes>) {
        let mut listed = Listed::default();
        for (_, answer) in self.fan_out.answers() {
            match answer {
                Answer::Page { items, .. } => {
                    listed.keys.extend(items.iter().flatten().map(<[u8]>::to_vec));
                    listed.next_cursor = self.fan_out.next_cursor();
                }
                Answer::Bulk(key) => listed.keys.push(key.to_vec()),
                Answer::Integer(size) => listed.size += size.unsigned_abs(),
                Answer::Error(text) => {
                    return (self.listing, Err(failure(&String::from_utf8_lossy(text))));
                }
                _ => {}
            }
        }
        (self.listing, Ok(listed))
    }
}
