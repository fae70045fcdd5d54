//! Carries the pages of a merge from a range to the preceding one. Each step is safe to repeat, so
//! several nodes may do this at once.
//!
//! The delivery of a page has all replicas of the source delete their own. So it is the page of a
//! majority that is delivered, and a majority must also confirm the retirement of the source.

use bytes::Bytes;
use engine::{GroupId, Op, Outcome, RequestError};

use super::link::{Link, RETRY_MS};
use super::survey::{Answers, Survey};
use crate::bounds::Bounds;
use crate::error::Failure;
use crate::plant::Plant;
use crate::wire::{
    self, Class, Entry, MergePage, MergeState, Query, Release, ReleaseCause, TrailingTime,
};

/// The pauses before each attempt to have a page confirmed. Followers apply an entry after their
/// leader. After the last, the source is asked for its page again.
const PAUSES_MS: [u64; 10] = [0, 1, 2, 4, 8, 16, 32, 64, 128, 256];

/// Returns once `source` has no page in transit.
pub(super) async fn run(
    link: &Link,
    source: GroupId,
    mut cause: ReleaseCause,
    page_bytes: usize,
    version_max: u8,
) -> Result<(), Failure> {
    let mut delivered = None;
    loop {
        // The range sweeps by this time, with the retention of its last batch.
        let unix_ms = if link.shared().is_time_agreed { link.shared().unix_ms } else { 0 };
        let release = Release { cause: cause.clone(), page_bytes, version_max, unix_ms };
        match release_page(link, source, release).await? {
            Ok(reply) => {
                let mut rest = &reply[..];
                let page = wire::take::<Option<MergePage>>(&mut rest);
                let Some(page) = page.ok_or_else(Failure::unexpected_reply)? else { return Ok(()) };
                if delivered.as_ref() == Some(page.bounds.start()) {
                    link.sleep(RETRY_MS, "a snapshot has paused the range").await?;
                    cause = ReleaseCause::Absorbed(page.bounds.start().clone());
                    continue;
                }
                cause = ReleaseCause::Resume;
                if let Some(page) = confirm_page(link, source, page).await? {
                    cause = ReleaseCause::Absorbed(page.bounds.start().clone());
                    delivered = Some(page.bounds.start().clone());
                    deliver(link, page, TrailingTime(TrailingTime::decode(rest))).await?;
                }
            }
            // It has retired, and was destroyed.
            Err(RequestError::UnknownGroup(_)) => return Ok(()),
            Err(error) => link.sleep(RETRY_MS, &error.to_string()).await?,
        }
    }
}

/// Asks the source where its next page ends, and logs that with the release.
async fn release_page(link: &Link, source: GroupId, release: Release) -> Result<Outcome, Failure> {
    let query = Query::PageEnd(release.page_bytes).encode();
    let reply = match link.request(source, Op::Read(query)).await? {
        Ok(reply) => reply,
        failed => return Ok(failed),
    };
    let (_format, end): (u8, _) = wire::decode(&reply).ok_or_else(Failure::unexpected_reply)?;
    let entry = Entry::ReleaseBefore(release, end);
    link.request(source, Op::Write(entry.encode())).await
}

/// Succeeds if a majority of the voters of `source` has retired, so that it can be destroyed.
pub(super) async fn confirm_retirement(link: &Link, source: GroupId) -> Result<(), Failure> {
    let retired = Bytes::from(wire::encode(&MergeState::Retired));
    if Plant::MergeNotConfirmed.is_enabled()
        || ask(link, source, &retired).await?.majority() == Some(&retired)
    {
        return Ok(());
    }
    Err(Failure::Unavailable("no majority of the range has retired".to_owned()))
}

/// Returns the version of the leader's `page` that a majority of the voters has, if there is one
/// yet.
async fn confirm_page(
    link: &Link,
    source: GroupId,
    page: MergePage,
) -> Result<Option<MergePage>, Failure> {
    if Plant::MergeNotConfirmed.is_enabled() {
        return Ok(Some(page));
    }
    let state_of = |page: &MergePage| Bytes::from(wire::encode(&MergeState::of_page(page)));
    let has_same_start = |answer: &Bytes| match wire::decode(answer) {
        Some(MergeState::InTransit(start, _)) => start == page.bounds.start(),
        _ => false,
    };
    let expected = state_of(&page);
    for pause_ms in PAUSES_MS {
        link.sleep(pause_ms, "no majority of the range has confirmed its page").await?;
        let mut answers = ask(link, source, &expected).await?;
        answers.retain(has_same_start);
        match answers.majority() {
            Some(agreed) if *agreed == expected => return Ok(Some(page)),
            Some(agreed) => {
                let Some((node, _)) = answers.by_node().iter().find(|(_, it)| *it == agreed) else {
                    continue;
                };
                let reply = link.read_on(*node, source, Query::Page.encode()).await?;
                let other = reply.ok().and_then(|it| wire::decode::<Option<MergePage>>(&it)?);
                return Ok(other.filter(|other| state_of(other) == *agreed));
            }
            // No version is better than another, and the keys must have an owner.
            None if answers.has_all() => {
                let (range, key) = (source.number(), page.bounds.start().escape_ascii());
                tracing::error!(range, %key, "no majority; merging the leader's rows");
                return Ok(save_others(link, source, &answers, &expected).await?.then_some(page));
            }
            None => {}
        }
    }
    Ok(None)
}

/// Has the voters save their states, unless they have the `delivered` page. Returns whether all
/// have replied.
async fn save_others(
    link: &Link,
    source: GroupId,
    answers: &Answers,
    delivered: &Bytes,
) -> Result<bool, Failure> {
    let (same, others): (Vec<_>, Vec<_>) =
        answers.by_node().iter().partition(|(_, answer)| *answer == delivered);
    let Some((leader, _)) = same.first() else { return Ok(false) };
    for (node, _) in others {
        let query = Query::Outvoted { leader: leader.0 }.encode();
        if link.read_on(*node, source, query).await?.is_err() {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn ask(link: &Link, group: GroupId, expected: &Bytes) -> Result<Answers, Failure> {
    let (query, sufficient) = (Query::MergeState.encode(), Some(expected.clone()));
    link.ask_voters(Survey { sufficient, ..Survey::new(group, query) }).await
}

async fn deliver(link: &Link, page: MergePage, time: TrailingTime) -> Result<(), Failure> {
    let start = page.bounds.start().clone();
    let class = Class { version: page.version, ..Class::INTERNAL };
    let entry = Bytes::from(class.frame(&(Entry::Absorb(page), time)));
    loop {
        let target = link.shared().table.owner_before(&start);
        if let Ok(reply) = link.request(target, Op::Write(entry.clone())).await? {
            let (is_absorbed, bounds): (bool, Option<Bounds>) =
                wire::decode(&reply).ok_or_else(Failure::unexpected_reply)?;
            link.shared().table.learn(target, bounds.as_ref());
            if is_absorbed {
                return Ok(());
            }
        }
        link.sleep(RETRY_MS, "the preceding range did not take the keys").await?;
    }
}
