//! The jobs with which the leader of a range compares its replicas and sweeps its receipts.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{GroupId, NodeId, Op};

use super::link::Link;
use super::votes::{Ballot, Votes};
use crate::error::Failure;
use crate::wire::{self, Entry, Query};

/// The pauses before each attempt to get the digests. Followers apply an entry after their leader.
const PAUSES_MS: [u64; 6] = [20, 100, 200, 400, 800, 1600];
/// The pause between two entries of a sweep, which leaves the range to its clients.
const SWEEP_PAUSE_MS: u64 = 10;

/// Logs an entry at which each replica takes a digest of its state, and compares those. A replica
/// that differs from a majority is told so. Fails unless all connected voters have equal digests.
pub(super) async fn compare(link: &Link, group: GroupId) -> Result<(), Failure> {
    let index: u64 = write(link, group, Entry::Compare).await?;
    let mut votes = Votes::default();
    for pause_ms in PAUSES_MS {
        link.sleep(pause_ms, "a replica has not taken its digest").await?;
        votes = link
            .ask_voters(Ballot { group, query: Query::Digest(index).encode(), sufficient: None })
            .await?;
        votes.retain(|answer| digest_of(answer).is_some());
        if votes.has_all_connected() {
            break;
        }
    }
    let mut sides = BTreeMap::<&Bytes, Vec<u64>>::new();
    votes.answers().iter().for_each(|(node, it)| sides.entry(it).or_default().push(node.0));
    let registry = link.shared().registry.clone();
    if sides.len() < 2 {
        if !votes.has_all_connected() {
            return Err(Failure::Unavailable("a replica has not taken its digest".to_owned()));
        }
        registry.incidents().set_difference(group, None);
        return Ok(());
    }
    let difference = describe(sides.into_values().collect(), index);
    registry.incidents().set_difference(group, Some(difference.clone()));
    let is_outvoted =
        |(_, it): &(&NodeId, &Bytes)| votes.majority().is_some_and(|most| most != *it);
    for (node, answer) in votes.answers().iter().filter(is_outvoted) {
        let digest = digest_of(answer).unwrap_or_default();
        let verdict = Query::Diverged { index, digest, cause: difference.clone() };
        // The next comparison repeats a verdict that is lost.
        let _ = link.read_on(*node, group, verdict.encode()).await?;
    }
    Err(Failure::Unavailable(difference))
}

fn digest_of(answer: &Bytes) -> Option<u64> {
    wire::decode::<Option<u64>>(answer).flatten()
}

fn describe(mut sides: Vec<Vec<u64>>, index: u64) -> String {
    sides.sort();
    let sides = Vec::from_iter(sides.iter().map(|nodes| format!("{nodes:?}")));
    format!(
        "at log index {index}, nodes {} have different states; check that all run the same \
         deterministic service",
        sides.join(" and ")
    )
}

/// Deletes the expired receipts, from the range's cursor to its last key.
pub(super) async fn sweep(link: &Link, group: GroupId) -> Result<(), Failure> {
    while link.shared().is_time_agreed {
        let unix_ms = link.shared().unix_ms;
        if write(link, group, Entry::Sweep { unix_ms }).await? {
            break;
        }
        link.sleep(SWEEP_PAUSE_MS, "the range has more receipts").await?;
    }
    Ok(())
}

async fn write<T: serde::de::DeserializeOwned>(
    link: &Link,
    group: GroupId,
    entry: Entry,
) -> Result<T, Failure> {
    let outcome = link.request(group, Op::Write(entry.encode())).await?;
    let reply = outcome.map_err(|error| Failure::Unavailable(error.to_string()))?;
    wire::decode(&reply).ok_or_else(Failure::unexpected_reply)
}
