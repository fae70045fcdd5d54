//! Carries the pages of a merge from a range to the preceding one. Each step is safe to repeat, so
//! several nodes may do this at once.
//!
//! A page comes from the source's leader, and its delivery has the other replicas delete their own.
//! So a majority must confirm it first, and likewise the retirement of the source.

use bytes::Bytes;
use engine::{GroupId, Op, RequestError};

use super::link::{Link, RETRY_MS};
use super::survey::{Answers, Survey};
use crate::bounds::Bounds;
use crate::error::Failure;
use crate::plant::Plant;
use crate::wire::{
    self, Class, Entry, MergePage, MergeState, Query, Release, ReleaseCause, UPKEEP_FORMAT,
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
    loop {
        // The range sweeps by this time, with the retention of its last batch.
        let unix_ms = if link.shared().is_time_agreed { link.shared().unix_ms } else { 0 };
        let entry =
            Entry::Release(Release { cause: cause.clone(), page_bytes, version_max, unix_ms });
        match link.request(source, Op::Write(entry.encode())).await? {
            Ok(reply) => {
                let page = wire::decode::<Option<MergePage>>(&reply);
                let Some(page) = page.ok_or_else(Failure::unexpected_reply)? else { return Ok(()) };
                cause = ReleaseCause::Resume;
                if is_page_confirmed(link, source, &page).await? {
                    cause = ReleaseCause::Absorbed(page.bounds.start().clone());
                    deliver(link, page).await?;
                }
            }
            // It has retired, and was destroyed.
            Err(RequestError::UnknownGroup(_)) => return Ok(()),
            Err(error) => link.sleep(RETRY_MS, &error.to_string()).await?,
        }
    }
}

/// Succeeds if a majority of the voters of `source` has retired, so that it can be destroyed.
pub(super) async fn confirm_retirement(link: &Link, source: GroupId) -> Result<(), Failure> {
    let retired = Bytes::from(wire::encode(&MergeState::Retired));
    if !can_confirm(link) || ask(link, source, &retired).await?.majority() == Some(&retired) {
        return Ok(());
    }
    Err(Failure::Unavailable("no majority of the range has retired".to_owned()))
}

async fn is_page_confirmed(
    link: &Link,
    source: GroupId,
    page: &MergePage,
) -> Result<bool, Failure> {
    if !can_confirm(link) {
        return Ok(true);
    }
    let expected = Bytes::from(wire::encode(&MergeState::of_page(page)));
    for pause_ms in PAUSES_MS {
        link.sleep(pause_ms, "no majority of the range has confirmed its page").await?;
        let mut answers = ask(link, source, &expected).await?;
        answers.retain(|answer| {
            matches!(wire::decode(answer), Some(MergeState::InTransit(start, _)) if start == page.bounds.start())
        });
        // If no version of the page has a majority, none is better, and its keys must have an owner.
        match answers.majority() {
            Some(answer) if *answer == expected => return Ok(true),
            None if answers.has_all() => return Ok(true),
            _ => {}
        }
    }
    Ok(false)
}

/// Nodes of release 0.1.3 cannot answer.
fn can_confirm(link: &Link) -> bool {
    link.shared().registry.agreement().entry_format() >= UPKEEP_FORMAT
        && !Plant::MergeNotConfirmed.is_enabled()
}

async fn ask(link: &Link, group: GroupId, expected: &Bytes) -> Result<Answers, Failure> {
    let (query, sufficient) = (Query::MergeState.encode(), Some(expected.clone()));
    link.ask_voters(Survey { group, query, sufficient }).await
}

async fn deliver(link: &Link, page: MergePage) -> Result<(), Failure> {
    let start = page.bounds.start().clone();
    let class = Class { version: page.version, ..Class::INTERNAL };
    let entry = Bytes::from(class.frame(&Entry::Absorb(page)));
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
