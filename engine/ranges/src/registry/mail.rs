//! Wakes the parts of a node that wait for its state machines: the courier, and each router that
//! has watchers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::task::Waker;

use engine::GroupId;

use crate::sync::lock;
use crate::wire::Notice;

/// A router that lags loses further notices, and learns of their keys with its next renewal.
const NOTICES_MAX: usize = 1024;

#[derive(Debug, Default)]
struct Mailbox<T> {
    contents: T,
    waker: Option<Waker>,
}

#[derive(Debug, Default)]
pub(crate) struct Mail {
    /// The ranges that have news in their agendas or for their subscribers.
    courier: Mutex<Mailbox<BTreeSet<GroupId>>>,
    routers: Mutex<BTreeMap<u64, Mailbox<Vec<Notice>>>>,
}

impl Mail {
    pub(crate) fn set_courier_waker(&self, waker: Waker) {
        lock(&self.courier).waker = Some(waker);
    }

    pub(crate) fn wake_courier(&self, group: GroupId) {
        let mut mailbox = lock(&self.courier);
        let waker = mailbox.contents.insert(group).then(|| mailbox.waker.clone());
        drop(mailbox);
        waker.into_iter().flatten().for_each(Waker::wake);
    }

    pub(crate) fn take_ranges(&self) -> BTreeSet<GroupId> {
        std::mem::take(&mut lock(&self.courier).contents)
    }

    /// Gives a router a mailbox.
    pub(crate) fn set_router_waker(&self, router: u64, waker: Waker) {
        lock(&self.routers).entry(router).or_default().waker = Some(waker);
    }

    pub(crate) fn post(&self, notice: Notice) {
        let mut routers = lock(&self.routers);
        let Some(mailbox) = routers.get_mut(&notice.router) else { return };
        if mailbox.contents.len() < NOTICES_MAX {
            mailbox.contents.push(notice);
        }
        let waker = mailbox.waker.clone();
        drop(routers);
        waker.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn take_notices(&self, router: u64) -> Vec<Notice> {
        let take = |mailbox: &mut Mailbox<_>| std::mem::take(&mut mailbox.contents);
        lock(&self.routers).get_mut(&router).map(take).unwrap_or_default()
    }
}
