//! The jobs that compare the replicas of a range, let one stop for its rebuild, sweep receipts, and
//! give names to old timers.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{GroupId, NodeId, Op};

use super::link::{Link, Route};
use super::survey::{Answers, Survey};
use crate::error::Failure;
use crate::keys::{Space, first_path, parse_path};
use crate::plant::Plant;
use crate::registry::RangeInfo;
use crate::wire::reply::NextPath;
use crate::wire::{self, Class, Condition, Digest, Entry, Query, request};

/// The pauses between the questions about an entry. Followers get it after their leader.
const PAUSES_MS: [u64; 6] = [20, 100, 200, 400, 800, 1600];
/// The pause between two entries of a sweep, which leaves the range to its clients.
const SWEEP_PAUSE_MS: u64 = 10;

/// Logs an entry at which each replica takes a digest of its state, and compares those. A replica
/// that differs from a majority is told so. Succeeds if no further comparison is needed.
pub(super) async fn compare(link: &Link, group: GroupId) -> Result<(), Failure> {
    let index: u64 = write(link, group, Entry::Compare).await?;
    let answers = collect_digests(link, group, index).await?;
    let digests = answers.by_node().iter().filter_map(|(node, it)| Some((*node, digest_of(it)?)));
    let mut sides = BTreeMap::<u64, Vec<(NodeId, Digest)>>::new();
    digests.for_each(|(node, digest)| sides.entry(digest.hash).or_default().push((node, digest)));
    let difference = (sides.len() > 1).then(|| describe(sides.values(), index));
    if difference.is_some() || answers.has_all_connected() {
        link.shared().registry.incidents().set_difference(group, difference.clone());
    }
    let is_agreed = |side: &Vec<(NodeId, Digest)>| {
        let originals = side.iter().filter(|(_, digest)| !digest.is_copy).count();
        answers.is_majority(originals) || sides.len() == 1 && answers.has_all()
    };
    let mut has_verdicts = false;
    if let Some((agreed, _)) = sides.iter().find(|(_, side)| is_agreed(side)) {
        for (node, Digest { hash, is_copy }) in sides.values().flatten().copied() {
            let verdict = match difference.clone().filter(|_| hash != *agreed) {
                Some(cause) => Query::Diverged { index, digest: hash, cause },
                None if is_copy => Query::Confirmed { index, digest: hash },
                None => continue,
            };
            // The next comparison repeats a lost verdict, and its entry stores a confirmation.
            has_verdicts = true;
            let _ = link.read_on(node, group, verdict.encode()).await?;
        }
    }
    match difference {
        Some(difference) => Err(Failure::Unavailable(difference)),
        None if has_verdicts => Err(Failure::Unavailable("a copy was confirmed".to_owned())),
        None if answers.has_all_connected() => Ok(()),
        None => Err(Failure::Unavailable("a replica has not taken its digest".to_owned())),
    }
}

/// Returns the answers of the voters that have applied the comparison in time.
async fn collect_digests(link: &Link, group: GroupId, index: u64) -> Result<Answers, Failure> {
    let mut answers = Answers::default();
    for pause_ms in PAUSES_MS {
        link.sleep(pause_ms, "a replica has not taken its digest").await?;
        let query = Query::Digest(index).encode();
        answers = link.ask_voters(Survey::new(group, query)).await?;
        answers.retain(|answer| digest_of(answer).is_some());
        if answers.has_all_connected() {
            break;
        }
    }
    Ok(answers)
}

fn digest_of(answer: &Bytes) -> Option<Digest> {
    wire::decode::<Option<Digest>>(answer).flatten()
}

/// Succeeds if a majority of the voters keeps running and has caught up, and one of them is intact.
/// The caller's replica must already report that it is being rebuilt.
pub(super) async fn confirm_stop(link: &Link, group: GroupId) -> Result<(), Failure> {
    let answers = link.ask_voters(Survey::new(group, Query::Condition.encode())).await?;
    let may_stop = match answers.has_voters() {
        true => can_spare_replica(link, group, &answers).await?,
        // The local replica does not know its group, so any leader is another.
        false => link.request(group, Op::Read(RangeInfo::query())).await?.is_ok(),
    };
    match may_stop || Plant::StopNotConfirmed.is_enabled() {
        true => Ok(()),
        false => Err(Failure::Unavailable("the range needs this replica".to_owned())),
    }
}

async fn can_spare_replica(
    link: &Link,
    group: GroupId,
    answers: &Answers,
) -> Result<bool, Failure> {
    let conditions = answers.by_node().keys().filter_map(|node| condition_of(answers, *node));
    let mut running = Vec::from_iter(conditions.filter(|(_, it)| *it != Condition::Rebuilding));
    if !answers.busy().is_empty() {
        // A replica that cannot read its state refuses all queries, but still votes.
        let survey = Survey::new(group, Query::ConditionOf(group.0).encode());
        let nodes = link.ask_voters(Survey { detour: Some(link.now_ms()), ..survey }).await?;
        let conditions = answers.busy().iter().filter_map(|node| condition_of(&nodes, *node));
        running.extend(conditions.filter(|(_, it)| *it == Condition::Damaged));
    }
    let is_enough = |voters: &[(NodeId, Condition)]| {
        answers.is_majority(voters.len()) && voters.iter().any(|(_, it)| *it == Condition::Intact)
    };
    if !is_enough(&running) {
        return Ok(false);
    }

    // A voter that lags may need a snapshot, and its source may turn out to be damaged too.
    let own = NodeId(link.shared().node);
    let (needed, mut current) = (link.status_on(own, group).await?.commit, Vec::new());
    for pause_ms in PAUSES_MS {
        for (node, condition) in std::mem::take(&mut running) {
            match link.status_on(node, group).await.is_ok_and(|it| it.commit >= needed) {
                true => current.push((node, condition)),
                false => running.push((node, condition)),
            }
        }
        if is_enough(&current) {
            return Ok(true);
        }
        link.sleep(pause_ms, "the other voters have not caught up").await?;
    }
    Ok(false)
}

fn condition_of(answers: &Answers, node: NodeId) -> Option<(NodeId, Condition)> {
    Some((node, wire::decode(answers.by_node().get(&node)?)?))
}

fn describe<'a>(sides: impl Iterator<Item = &'a Vec<(NodeId, Digest)>>, index: u64) -> String {
    let mut sides = Vec::from_iter(sides.map(|it| Vec::from_iter(it.iter().map(|(id, _)| id.0))));
    sides.sort();
    let sides = Vec::from_iter(sides.iter().map(|nodes| format!("{nodes:?}")));
    format!(
        "at log index {index}, nodes {} have different states; check their memory and their \
         databases",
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

/// Gives names to the timers and the failed commands of a range.
pub(super) async fn rewrite(link: &Link, group: GroupId) -> Result<(), Failure> {
    let outcome = link.request(group, Op::Read(RangeInfo::query())).await?;
    let reply = outcome.map_err(|error| Failure::Unavailable(error.to_string()))?;
    let Some(bounds) = RangeInfo::decode(&reply).and_then(|info| info.bounds) else {
        return Ok(());
    };
    let route = Route { class: Class::of_input(true, 0, false), is_logged: true };
    for space in [Space::Timers, Space::Failures] {
        let mut next = Some(Bytes::from(first_path(bounds.start())));
        while let Some(path) = next {
            let (key, name) = parse_path(&path);
            let request = request::Rewrite { space, key, name: path.slice_ref(name) };
            NextPath(next) = link.call(route, request).await?;
        }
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
