//! Carries the pages of a merge from a range to the preceding one. Each step is safe to repeat, so
//! several nodes may do this at once.

use bytes::Bytes;
use engine::{GroupId, Op, RequestError};

use super::link::{Link, RETRY_MS};
use crate::bounds::Bounds;
use crate::error::Failure;
use crate::wire::{self, Class, Entry, MergePage, Release, ReleaseCause};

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
                cause = ReleaseCause::Absorbed(page.bounds.start().clone());
                deliver(link, page).await?;
            }
            // It has retired, and was destroyed.
            Err(RequestError::UnknownGroup(_)) => return Ok(()),
            Err(error) => link.sleep(RETRY_MS, &error.to_string()).await?,
        }
    }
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
