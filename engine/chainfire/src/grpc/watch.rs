//! The `Watch` service. Each stream multiplexes any number of watches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc::Sender;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Status, Streaming};

use super::Availability;
use super::context::Context;
use super::status::GrpcError;
use crate::api::watch_request::RequestUnion;
use crate::api::{Event, EventKind, FilterType, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::machine::Machine;
use crate::store::StoreError;
use crate::store::auth::AuthError;
use crate::watches::WatchUpdate;

/// Time without a leader after which streams that require one are closed.
const LEADERLESS: Duration = Duration::from_secs(3);
/// The watch ID of responses that address the whole stream.
const WHOLE_STREAM: i64 = -1;
/// Approximate event bytes per response. Clients accept 4 MiB by default.
const RESPONSE_BYTES: usize = 1 << 20;

/// The options of a watch.
struct Watch {
    /// The start revision.
    start: i64,
    prev_kv: bool,
    filters: Vec<i32>,
    progress: bool,
    /// Whether one revision's events may be split across responses.
    fragment: bool,
}

impl Watch {
    /// Returns whether the store has reached the start revision. This member may lag the client's
    /// previous one, and reporting earlier progress would move the client backwards.
    const fn has_begun(&self, revision: i64) -> bool {
        self.start <= revision + 1
    }
}

struct Stream {
    context: Context,
    /// The stream ID on this member.
    number: u64,
    watches: BTreeMap<i64, Watch>,
    next_id: i64,
    responses: Sender<Result<WatchResponse, Status>>,
}

/// The client disconnected or the node stopped.
struct Closed;

/// Returns an error message once the node stops or, if `leader` is set, stays leaderless.
pub(super) async fn ended(
    mut availability: watch::Receiver<Availability>,
    leader: bool,
) -> &'static str {
    loop {
        let alone = |now: &Availability| leader && *now == Availability::NoLeader;
        let changed =
            availability.wait_for(|now| *now == Availability::Stopped || alone(now)).await;
        if changed.is_ok_and(|now| *now == Availability::NoLeader) {
            let again = availability.wait_for(|now| *now != Availability::NoLeader);
            if timeout(LEADERLESS, again).await.is_ok() {
                continue;
            }
            return "etcdserver: no leader";
        }
        return "etcdserver: server stopped";
    }
}

/// Serves a stream. If `leader` is set, the stream requires a leader.
pub(super) async fn serve(
    context: Context,
    mut requests: Streaming<WatchRequest>,
    responses: Sender<Result<WatchResponse, Status>>,
    leader: bool,
) {
    let ended = ended(context.availability.clone(), leader);
    tokio::pin!(ended);
    let wake = Arc::new(Notify::new());
    let opened = Arc::clone(&wake);
    let number = context.node.local(|machine| machine.watches.open(opened)).await;
    let Ok(number) = number else { return };
    let interval = context.progress_interval;
    let mut stream = Stream { context, number, watches: BTreeMap::new(), next_id: 0, responses };
    let (mut progress_at, mut open) = (Instant::now() + interval, true);
    loop {
        let went_on = tokio::select! {
            request = requests.message(), if open => match request {
                Ok(Some(request)) => stream.handle_request(request).await,
                // A half-closed stream still receives events.
                Ok(None) => {
                    open = false;
                    Ok(())
                }
                Err(_) => Err(Closed),
            },
            () = wake.notified() => stream.deliver().await.map(drop),
            () = sleep_until(progress_at) => {
                progress_at = Instant::now() + interval;
                stream.progress().await
            }
            () = stream.responses.closed() => Err(Closed),
            why = &mut ended => stream.close(why.to_owned()).await,
        };
        if went_on.is_err() {
            break;
        }
    }
    // A stopped node has already dropped the watches.
    let _ = stream.context.node.local(move |machine| machine.watches.close(number)).await;
}

impl Stream {
    /// Runs a closure on the node's thread.
    async fn local<R: Send + 'static>(
        &self,
        read: impl FnOnce(&mut Machine) -> R + Send + 'static,
    ) -> Result<R, Closed> {
        self.context.node.local(read).await.map_err(|_| Closed)
    }

    async fn respond(&self, revision: i64, response: WatchResponse) -> Result<(), Closed> {
        let header = self.context.header_at(revision);
        self.responses.send(Ok(WatchResponse { header, ..response })).await.map_err(|_| Closed)
    }

    /// Ends the stream with the status on which clients open a new one, with a new token.
    async fn close<R>(&self, why: String) -> Result<R, Closed> {
        let _ = self.responses.send(Err(Status::unavailable(why))).await;
        Err(Closed)
    }

    async fn handle_request(&mut self, request: WatchRequest) -> Result<(), Closed> {
        match request.request_union {
            Some(RequestUnion::Create(create)) => self.create(create).await,
            Some(RequestUnion::Cancel(cancel)) => {
                let (watch_id, canceled) = (cancel.watch_id, true);
                if self.watches.remove(&watch_id).is_none() {
                    return Ok(());
                }
                let id = (self.number, watch_id);
                let forget = move |machine: &mut Machine| {
                    machine.watches.remove(id);
                    machine.store.revision()
                };
                let revision = self.local(forget).await?;
                let response = WatchResponse { watch_id, canceled, ..Default::default() };
                self.respond(revision, response).await
            }
            Some(RequestUnion::Progress(_)) => {
                // Deliver all events up to a revision before reporting it.
                let revision = self.deliver().await?;
                if !self.watches.values().all(|watch| watch.has_begun(revision)) {
                    return Ok(());
                }
                let response = WatchResponse { watch_id: WHOLE_STREAM, ..Default::default() };
                self.respond(revision, response).await
            }
            None => Ok(()),
        }
    }

    /// Rejects a create request.
    async fn refuse(&self, cancel_reason: &str) -> Result<(), Closed> {
        let revision = self.local(|machine| machine.store.revision()).await?;
        let response = WatchResponse {
            watch_id: WHOLE_STREAM,
            created: true,
            canceled: true,
            cancel_reason: cancel_reason.to_owned(),
            ..Default::default()
        };
        self.respond(revision, response).await
    }

    async fn create(&mut self, create: WatchCreateRequest) -> Result<(), Closed> {
        // An empty key means the first key; a zero byte as range end means no upper bound.
        let key = if create.key.is_empty() { Bytes::from_static(&[0]) } else { create.key };
        let (end, start) = (create.range_end, create.start_revision);
        if !end.is_empty() && end[..] != [0] && end <= key {
            return self.refuse("mvcc: watcher range is empty").await;
        }
        if start < 0 {
            return self.refuse(&StoreError::Compacted.to_string()).await;
        }
        if let Err(GrpcError(_, why)) = self.context.confirm_auth_state().await {
            return self.close(why).await;
        }
        let mut watch_id = create.watch_id;
        if watch_id == 0 {
            while self.watches.contains_key(&self.next_id) {
                self.next_id += 1;
            }
            watch_id = self.next_id;
            // Never reuse an ID: responses for it may still be in flight.
            self.next_id += 1;
        }
        if self.watches.contains_key(&watch_id) {
            return self.refuse("mvcc: duplicate watch ID provided on the WatchStream").await;
        }
        let (id, caller) = ((self.number, watch_id), self.context.caller().clone());
        let add = move |machine: &mut Machine| {
            machine.store.auth().rights(&caller)?.read(&key, &end)?;
            let revision = machine.store.revision();
            let from = if start > 0 { start } else { revision + 1 };
            machine.watches.add(&machine.store, id, key, end, from);
            Ok::<_, AuthError>(revision)
        };
        let revision = match self.local(add).await? {
            Ok(revision) => revision,
            Err(error) => return self.refuse(&cancel_reason(error.into())).await,
        };
        let (prev_kv, filters) = (create.prev_kv, create.filters);
        let (progress, fragment) = (create.progress_notify, create.fragment);
        self.watches.insert(watch_id, Watch { start, prev_kv, filters, progress, fragment });
        let response = WatchResponse { watch_id, created: true, ..Default::default() };
        self.respond(revision, response).await
    }

    /// Sends all pending events and returns the revision up to which delivery is complete.
    async fn deliver(&mut self) -> Result<i64, Closed> {
        loop {
            let (number, caller) = (self.number, self.context.caller().clone());
            let take = move |machine: &mut Machine| {
                machine.take_updates(number, &caller).map(|taken| (machine.store.revision(), taken))
            };
            let (revision, (taken, more)) = match self.local(take).await? {
                Ok(taken) => taken,
                Err(error) => return self.close(error.to_string()).await,
            };
            for (watch_id, taken) in taken {
                match taken {
                    WatchUpdate::Events(events) => self.events(revision, watch_id, events).await?,
                    WatchUpdate::Compacted(compact_revision) => {
                        // The ID stays reserved until the client also cancels the watch.
                        if let Some(watch) = self.watches.get_mut(&watch_id) {
                            watch.progress = false;
                        }
                        let canceled = true;
                        let response = WatchResponse {
                            watch_id,
                            canceled,
                            compact_revision,
                            ..Default::default()
                        };
                        self.respond(revision, response).await?;
                    }
                }
            }
            if !more {
                return Ok(revision);
            }
        }
    }

    async fn events(
        &self,
        revision: i64,
        watch_id: i64,
        mut events: Vec<Event>,
    ) -> Result<(), Closed> {
        let Some(watch) = self.watches.get(&watch_id) else { return Ok(()) };
        let unwanted = |event: &Event| {
            let filter = if event.kind == EventKind::Put as i32 {
                FilterType::NoPut
            } else {
                FilterType::NoDelete
            };
            watch.filters.contains(&(filter as i32))
        };
        events.retain(|event| !unwanted(event));
        if !watch.prev_kv {
            events.iter_mut().for_each(|event| event.prev_kv = None);
        }
        for (events, fragment) in parts(events, watch.fragment, RESPONSE_BYTES) {
            let response = WatchResponse { watch_id, events, fragment, ..Default::default() };
            self.respond(revision, response).await?;
        }
        Ok(())
    }

    /// Sends progress notifications to the watches that requested them.
    async fn progress(&mut self) -> Result<(), Closed> {
        let revision = self.deliver().await?;
        let wants = |watch: &Watch| watch.progress && watch.has_begun(revision);
        let wanting = self.watches.iter().filter(|(_, watch)| wants(watch));
        for watch_id in wanting.map(|(id, _)| *id) {
            self.respond(revision, WatchResponse { watch_id, ..Default::default() }).await?;
        }
        Ok(())
    }
}

/// Formats an error as Go's gRPC does, because clients compare the whole text.
fn cancel_reason(GrpcError(code, text): GrpcError) -> String {
    format!("rpc error: code = {code:?} desc = {text}")
}

/// Splits events into responses of about `bytes_max`, at revision boundaries unless `fragment` is
/// set. Each flag says whether the last revision continues in the next response.
fn parts(events: Vec<Event>, fragment: bool, bytes_max: usize) -> Vec<(Vec<Event>, bool)> {
    let revision = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
    let (mut parts, mut part, mut bytes) = (Vec::new(), Vec::<Event>::new(), 0);
    for event in events {
        let more = prost::Message::encoded_len(&event);
        if let Some(last) = part.last().filter(|_| bytes + more > bytes_max) {
            let goes_on = revision(last) == revision(&event);
            if fragment || !goes_on {
                parts.push((std::mem::take(&mut part), goes_on));
                bytes = 0;
            }
        }
        bytes += more;
        part.push(event);
    }
    if !part.is_empty() {
        parts.push((part, false));
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::KeyValue;

    #[test]
    fn events_split_within_a_revision_only_if_fragments_are_allowed() {
        let event = |mod_revision| {
            let kv = KeyValue { mod_revision, value: vec![b'x'; 100].into(), ..Default::default() };
            Event { kv: Some(kv), ..Event::default() }
        };
        let events = || [1, 1, 1, 2, 3, 3].map(event).to_vec();
        let cut = |fragment, bytes| {
            let parts = parts(events(), fragment, bytes);
            parts.iter().map(|(part, goes_on)| (part.len(), *goes_on)).collect::<Vec<_>>()
        };
        assert_eq!(cut(false, 250), [(3, false), (3, false)]);
        assert_eq!(cut(true, 250), [(2, true), (2, false), (2, false)]);
        assert_eq!(
            cut(true, 1),
            [(1, true), (1, true), (1, false), (1, false), (1, true), (1, false)]
        );
        assert_eq!(cut(false, 10_000), [(6, false)]);
    }
}
