//! The jobs of the courier: they fire timers, ship messages, and fill the agenda of a range.
//!
//! A shipment has four steps. It *takes* messages at their senders, *delivers* them at the target,
//! *settles* them at the senders, and has the target forget its receipt. A sender's key is never
//! locked, so a target that is down holds up nothing but its messages.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{GroupId, NodeId, Op};
use serde::de::DeserializeOwned;

use super::call::IfDown;
use super::link::{Link, RETRY_MS, Route};
use super::waiting::Waiter;
use crate::error::Failure;
use crate::outbox::Timer;
use crate::plant::Plant;
use crate::registry::AgendaHandle;
use crate::wire::reply::{Delivered, Handled, OrLocked, Reply};
use crate::wire::{
    self, Attempt, ChannelInfo, Class, Message, OutboxPage, Query, Shipment, Taken, Typed, request,
};

/// The time for each step of a job that has many.
const STEP_TIMEOUT_MS: u64 = 60_000;
/// A request names up to this many senders, or senders of this size.
const SENDERS_MAX: usize = 1024;
const SENDER_BYTES_MAX: usize = 256 << 10;
const FULL: &str = "the earlier timers and messages are still waiting";

pub(crate) enum Errand {
    /// Runs the earliest timer of a key.
    Fire {
        key: Bytes,
        frees_space: bool,
        agenda: AgendaHandle,
    },
    /// Ships the first messages of sorted senders, in shipments of about `bytes`.
    Ship {
        target: Bytes,
        senders: Vec<Bytes>,
        bytes: u64,
    },
    LoadTimers(AgendaHandle),
    SearchChannels(AgendaHandle),
    /// Sends a notice to a node, which must host the group of the job.
    Notify(NodeId, Bytes),
}

pub(super) async fn run(link: &Link, group: GroupId, errand: Errand) -> Result<(), Failure> {
    match errand {
        Errand::Fire { key, frees_space, agenda } => {
            fire(link, group, &agenda, key, frees_space).await
        }
        Errand::Ship { target, senders, bytes } => {
            Box::pin(ship_all(link, target, &senders, bytes)).await
        }
        Errand::LoadTimers(agenda) => Box::pin(load_timers(link, group, agenda)).await,
        Errand::SearchChannels(agenda) => Box::pin(search_channels(link, group, agenda)).await,
        Errand::Notify(node, query) => link.read_on(node, group, query).await.map(drop),
    }
}

/// A lock may last as long as the outage of its commit key, so the agenda learns of a wait for one.
async fn fire(
    link: &Link,
    group: GroupId,
    agenda: &AgendaHandle,
    key: Bytes,
    frees_space: bool,
) -> Result<(), Failure> {
    link.use_time().await?;
    let (attempt, mut is_waiting) = (link.shared().new_attempt(), false);
    let class = Class { may_use_reserve: frees_space, ..Class::INTERNAL };
    let request = || request::Fire { key: key.clone(), attempt }.into();
    let on_lock = || {
        if !is_waiting && !Plant::LockedKeyHoldsUpTimers.is_enabled() {
            is_waiting = true;
            agenda.with(|it| it.begin_lock_wait(key.clone()));
            wake_courier(link, group);
        }
    };
    let result = call_on_unlocked(link, class, attempt, request, on_lock).await;
    if is_waiting {
        agenda.with(|it| it.end_lock_wait(key));
    }
    result
}

/// Has the courier act on a change of the agenda before the job ends.
fn wake_courier(link: &Link, group: GroupId) {
    link.shared().registry.mail().wake_courier(group);
}

/// Logs a request until no lock is in its way. Fails at once if its range is down.
async fn call_on_unlocked<R: Reply>(
    link: &Link,
    class: Class,
    attempt: Attempt,
    request: impl Fn() -> Typed<OrLocked<R>>,
    mut on_lock: impl FnMut(),
) -> Result<R, Failure> {
    let (route, mut waiter) = (Route { class, is_logged: true }, None);
    loop {
        let conflict = match link.try_call(route, request(), IfDown::GiveUp).await?? {
            OrLocked::Served(reply) => return Ok(reply),
            OrLocked::Locked(conflict) => conflict.ok_or_else(Failure::unexpected_reply)?,
        };
        on_lock();
        let key = request().key().cloned().unwrap_or_default();
        let waiter = waiter.get_or_insert_with(|| Waiter::new(link, key, attempt));
        Box::pin(waiter.pause(conflict, 0)).await?;
    }
}

async fn ship_all(
    link: &Link,
    target: Bytes,
    mut rest: &[Bytes],
    bytes: u64,
) -> Result<(), Failure> {
    link.use_time().await?;
    probe(link, &target).await?;
    while !rest.is_empty() {
        link.set_timeout(STEP_TIMEOUT_MS);
        let mut attempt = link.shared().new_attempt();
        attempt.started_ms = attempt.started_ms.max(link.shared().shipment_horizon_ms);
        let shipment = Shipment { target: target.clone(), attempt };
        let take = request::Take { senders: first_of(rest), shipment: shipment.clone(), bytes };
        let Taken { senders, messages, blocked, version } =
            link.call(Route::INTERNAL, take).await?;
        rest = &rest[senders..];
        if !messages.is_empty() {
            ship(link, shipment, messages, version).await?;
        }
        let mut earlier = BTreeMap::<_, Vec<_>>::new();
        blocked
            .into_iter()
            .for_each(|(attempt, key)| earlier.entry(attempt).or_default().push(key));
        for (attempt, senders) in earlier {
            // Its receipt stays, because other senders may have marks of it too.
            let shipment = Shipment { target: target.clone(), attempt };
            let delivered = recall(link, &shipment).await?;
            settle(link, &shipment, &senders, delivered).await?;
        }
    }
    Ok(())
}

/// Fails without a log entry if the target's range is still down or full.
async fn probe(link: &Link, target: &Bytes) -> Result<(), Failure> {
    let range = link.shared().table.owner(target);
    let is_down = link.shared().table.is_down(target);
    if is_down || link.shared().full_ranges.contains(&range) {
        let class = Class { may_use_reserve: false, ..Class::INTERNAL };
        let (route, tick) =
            (Route { class, is_logged: true }, request::Tick { key: target.clone() });
        link.try_call(route, tick, IfDown::GiveUp).await??;
        link.shared().full_ranges.remove(&range);
    }
    Ok(())
}

fn first_of(senders: &[Bytes]) -> Vec<Bytes> {
    let mut bytes = 0;
    let fits = |sender: &&Bytes| {
        bytes += sender.len();
        bytes <= SENDER_BYTES_MAX
    };
    senders.iter().take(SENDERS_MAX).take_while(fits).cloned().collect()
}

async fn ship(
    link: &Link,
    shipment: Shipment,
    messages: Vec<Message>,
    version: u8,
) -> Result<(), Failure> {
    let mut senders = Vec::from_iter(messages.iter().map(|message| message.sender.clone()));
    senders.dedup();
    let class = Class { version, may_use_reserve: false, ..Class::INTERNAL };
    let delivered = match deliver(link, class, &shipment, messages).await {
        Err(_) if Plant::UncertainShipmentSettled.is_enabled() => u64::MAX,
        Err(Failure::Uncertain) => {
            link.set_timeout(STEP_TIMEOUT_MS);
            recall(link, &shipment).await?
        }
        Err(Failure::DiskFull) => {
            let shared = &mut *link.shared();
            shared.full_ranges.insert(shared.table.owner(&shipment.target));
            return Err(Failure::DiskFull);
        }
        // The marks stay, so these messages wait for the next search.
        result => result?,
    };
    settle(link, &shipment, &senders, delivered).await?;
    if delivered > 0 {
        let Shipment { target: key, attempt } = shipment;
        let (own, forget) = (link.clone(), request::Forget { key, attempt });
        link.spawn(STEP_TIMEOUT_MS, async move { drop(own.call(Route::INTERNAL, forget).await) });
    }
    Ok(())
}

/// Returns how many messages of the shipment have arrived. No others ever will.
async fn deliver(
    link: &Link,
    class: Class,
    shipment: &Shipment,
    messages: Vec<Message>,
) -> Result<u64, Failure> {
    let request =
        || request::Deliver { shipment: shipment.clone(), messages: messages.clone() }.into();
    let Delivered { count, horizon_ms } =
        call_on_unlocked(link, class, shipment.attempt, request, || ()).await?;
    let shared = &mut *link.shared();
    shared.shipment_horizon_ms = shared.shipment_horizon_ms.max(horizon_ms);
    Ok(count)
}

/// Ends a shipment whose outcome is unknown.
async fn recall(link: &Link, shipment: &Shipment) -> Result<u64, Failure> {
    deliver(link, Class::INTERNAL, shipment, Vec::new()).await
}

async fn settle(
    link: &Link,
    shipment: &Shipment,
    mut rest: &[Bytes],
    delivered: u64,
) -> Result<(), Failure> {
    while !rest.is_empty() {
        let request =
            request::Settle { senders: rest.to_vec(), shipment: shipment.clone(), delivered };
        let Handled(count) = link.call(Route::INTERNAL, request).await?;
        rest = &rest[count..];
    }
    Ok(())
}

/// Reads all timers of a range into its agenda, which keeps the earliest.
async fn load_timers(link: &Link, group: GroupId, agenda: AgendaHandle) -> Result<(), Failure> {
    let mut next = Some(Bytes::new());
    while let Some(start) = next.clone() {
        let time_ms = link.shared().time_ms.unwrap_or(0);
        let Some((limit, before_ms)) =
            agenda.with(|it| (it.page_items(), it.load_limit_ms(time_ms)))
        else {
            break;
        };
        let Some(before_ms) = before_ms else {
            link.sleep(RETRY_MS, FULL).await?;
            continue;
        };
        let timers: Vec<(Timer, bool)>;
        (timers, next) = read_page(link, group, Query::Timers { start, limit, before_ms }).await?;
        agenda.with(|it| timers.into_iter().for_each(|(timer, frees)| it.add_timer(timer, frees)));
        wake_courier(link, group);
    }
    Ok(())
}

/// Gives each channel of a range a hint in its agenda.
async fn search_channels(link: &Link, group: GroupId, agenda: AgendaHandle) -> Result<(), Failure> {
    let (mut next, mut oldest_ms) = (Some(Bytes::new()), None);
    while let Some(start) = next.clone() {
        let Some((limit, has_room)) =
            agenda.with(|it| (it.page_items(), it.has_room_for_channels()))
        else {
            break;
        };
        if !has_room {
            link.sleep(RETRY_MS, FULL).await?;
            continue;
        }
        let channels: Vec<ChannelInfo>;
        (channels, next) = read_page(link, group, Query::Channels { start, limit }).await?;
        oldest_ms = channels.iter().map(|channel| channel.since_ms).chain(oldest_ms).min();
        agenda.with(|agenda| {
            channels.into_iter().for_each(|it| agenda.add_channel(it.sender, it.target, it.bytes));
        });
        wake_courier(link, group);
    }
    agenda.with(|agenda| agenda.set_oldest_message(oldest_ms));
    Ok(())
}

async fn read_page<T: DeserializeOwned>(
    link: &Link,
    group: GroupId,
    query: Query,
) -> Result<OutboxPage<T>, Failure> {
    link.set_timeout(STEP_TIMEOUT_MS);
    let outcome = link.request(group, Op::Read(query.encode())).await?;
    let reply = outcome.map_err(|error| Failure::Unavailable(error.to_string()))?;
    wire::decode(&reply).ok_or_else(Failure::unexpected_reply)
}
