//! The buffers and clocks of the event loop, reused across turns.

use std::collections::VecDeque;
use std::time::Instant;

use net::{SocketEvent, SocketId};
use wal::scrub::Scrubber;

use super::effects::Outgoing;
use super::listener::{AcceptedClient, Service};
use super::time;
use crate::api::reply::{Caller, Request};
use crate::api::request::Outcome;
use crate::io::ring::Completion;
use crate::telemetry::timings::Timings;
use crate::transport::client::Done;

pub(super) struct Work {
    pub(super) completions: Vec<Completion>,
    pub(super) events: Vec<SocketEvent>,
    pub(super) messages: Vec<(raft_core::GroupId, raft_core::Message)>,
    pub(super) requests: Vec<Request>,
    pub(super) outcomes: Vec<(Caller, Outcome)>,
    pub(super) done: Vec<Done>,
    pub(super) outgoing: Vec<Outgoing>,
    /// The durable position of the WAL when the turn began.
    pub(super) durable: u64,
    pub(super) ticked: Instant,
    pub(super) next_tick: Instant,
    /// The number of turns, halved at each tick.
    pub(super) recent_turns: u32,
    pub(super) suspended: time::SuspendClock,
    /// When the turn began.
    pub(super) now: Instant,
    /// The Unix time in microseconds, sampled once per turn.
    pub(super) unix_micros: u64,
    pub(super) arrived: VecDeque<AcceptedClient>,
    pub(super) next_client_shard: usize,
    /// A full mesh queue refused the node list; it is sent again in the next turn.
    pub(super) resend_nodes: bool,
    /// The Raft messages and the bytes for clients that had been sent at the last health check.
    pub(super) output_at_last_check: (u64, u64),
    pub(super) client_listeners: Vec<(SocketId, Service)>,
    /// When to send the next keepalive to the senders of snapshots being restored.
    pub(super) remind_at: Option<Instant>,
    pub(super) scrubber: Option<Scrubber>,
    pub(super) timings: Timings,
}

impl Work {
    pub(super) fn new(shards: usize) -> Self {
        Self {
            completions: Vec::new(),
            events: Vec::new(),
            messages: Vec::new(),
            requests: Vec::new(),
            outcomes: Vec::new(),
            done: Vec::new(),
            outgoing: (0..shards).map(|_| Outgoing::default()).collect(),
            durable: 0,
            ticked: Instant::now(),
            next_tick: Instant::now(),
            recent_turns: 0,
            suspended: time::SuspendClock::new(),
            now: Instant::now(),
            unix_micros: time::unix_micros(),
            arrived: VecDeque::new(),
            next_client_shard: 0,
            resend_nodes: false,
            output_at_last_check: (0, 0),
            client_listeners: Vec::new(),
            remind_at: None,
            scrubber: None,
            timings: Timings::new(Instant::now()),
        }
    }
}
