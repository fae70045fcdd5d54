//! The send queues of a peer connection.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::{GroupId, LogId, Message, Term};

use super::queue::FrameQueue;
use super::window::Window;
use super::wire::{STREAMS, Signals, WINDOWS, seal_acknowledgement, seal_probe};
use crate::inbox::Inbox;
use crate::outbox::{Outbox, OutboxLimits};

/// The window of entries and requests.
const FOREGROUND: usize = 0;
/// The accepted time in queues and the initial limit of each window. Large replies and snapshots
/// give way first.
const NEW_WINDOWS: [Window; WINDOWS] = [
    Window::new(Duration::from_millis(50), 256 << 10),
    Window::new(Duration::from_millis(10), 128 << 10),
];
/// The largest fragment, and the most bytes after which a probe is due.
const QUANTUM_MAX: u64 = 256 << 10;
/// Entries accompany urgent messages beyond their window until this many bytes are in flight.
const SHARE_IN_FLIGHT_MAX: u64 = 1 << 20;
/// An AppendEntries of this size is not queued while a copy of it waits.
const LARGE_APPEND_BYTES: usize = 4 << 10;

/// A kind of traffic. Frames keep their order only within one class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Class {
    /// Log entries, and frames that must arrive before later ones. Shares a window with requests.
    Entries,
    /// Forwarded requests, small replies and control messages.
    Requests,
    /// Large replies. Shares a window with snapshots.
    LargeReplies,
    /// Snapshot chunks.
    Snapshots,
    /// Small frames that never wait for a window, such as heartbeats and health reports.
    Urgent,
}

/// The sending end of a peer connection.
///
/// Queue messages and frames, and call [`Self::flush`] while the socket has little pending output.
/// Call [`Self::receive`] after decoding input, which can make more output due.
#[derive(Debug)]
pub struct Scheduler {
    limits: OutboxLimits,
    outbox: Outbox,
    /// The Raft messages that pass the entries while those wait.
    urgent_outbox: Outbox,
    /// During a backlog: each group's latest large AppendEntries, and its end in the queue.
    large_appends: BTreeMap<GroupId, ((Term, LogId), u64)>,
    /// One for each [`Class`].
    queues: [FrameQueue; STREAMS + 1],
    /// Bit n is set if queue n may have frames.
    used_queues: u8,
    /// The last flush has left frames in the queues.
    has_backlog: bool,
    /// Window n serves the queues 2n and 2n + 1.
    windows: [Window; WINDOWS],
    /// Which of its two queues each window serves next.
    turns: [usize; WINDOWS],
    /// The peer's latest probes that have no acknowledgement yet.
    owed: [Option<u64>; WINDOWS],
}

fn quantum(window: &Window) -> u64 {
    (window.limit() / 4).min(QUANTUM_MAX)
}

/// Appends a probe if a quantum has been sent since the last one. Returns whether it did.
#[inline]
fn probe_if_due(
    window: &mut Window,
    number: usize,
    now: impl FnOnce() -> Duration,
    out: &mut Vec<u8>,
) -> bool {
    let is_due = window.unprobed() >= quantum(window);
    if is_due {
        let now = now();
        window.restart_if_idle(now);
        seal_probe(number, window.probe(now), out);
    }
    is_due
}

impl Scheduler {
    /// Creates empty queues. The waiting Raft messages share `limits`, and exceed each by at most
    /// one message.
    #[must_use]
    pub fn new(limits: OutboxLimits) -> Self {
        Self {
            limits,
            outbox: Outbox::new(limits),
            urgent_outbox: Outbox::new(limits),
            large_appends: BTreeMap::new(),
            queues: Default::default(),
            used_queues: 0,
            has_backlog: false,
            windows: NEW_WINDOWS,
            turns: [0; WINDOWS],
            owed: [None; WINDOWS],
        }
    }

    /// Discards all output and measurements. Call it when the connection opens or closes.
    pub fn clear(&mut self) {
        *self = Self::new(self.limits);
    }

    /// Frees the buffers that earlier output has grown, unless some is still queued.
    pub fn shrink_to_fit(&mut self) {
        if self.is_empty() {
            self.outbox.shrink_to_fit();
            self.urgent_outbox.shrink_to_fit();
            self.queues.iter_mut().for_each(FrameQueue::shrink_to_fit);
        }
    }

    /// Measures the path of a new connection, before any queue forms.
    pub fn measure_path(&mut self, now: Duration) {
        for number in 0..WINDOWS {
            let offset = self.windows[number].probe(now);
            seal_probe(number, offset, self.queue(Class::Urgent));
        }
        self.fit_frames_to_window();
    }

    /// Keeps frames of small messages out of fragments, which cost a copy and two checksums more.
    /// Half a quantum leaves room for the last message, and for a limit that shrinks meanwhile.
    fn fit_frames_to_window(&mut self) {
        self.outbox.set_frame_target(quantum(&self.windows[FOREGROUND]) as usize / 2);
    }

    /// Queues a Raft message. Returns false if it was dropped.
    #[inline(always)]
    pub fn push(&mut self, group: GroupId, message: &Message) -> bool {
        match self.has_backlog {
            true => self.push_behind_backlog(group, message),
            false => self.outbox.push(group, message),
        }
    }

    #[inline(never)]
    fn push_behind_backlog(&mut self, group: GroupId, message: &Message) -> bool {
        let OutboxLimits { bytes_max, reserve_bytes } = self.limits;
        let entries = &self.queues[Class::Entries as usize];
        // An entry that exceeds the limit must leave the reserve to the heartbeats.
        let used =
            (entries.len() + self.outbox.bytes()).min(bytes_max) + self.urgent_outbox.bytes();
        // Even an empty AppendEntries would be rejected if it passed the entries before it.
        let Message::AppendEntries(append) = message else {
            return used <= bytes_max + reserve_bytes && self.urgent_outbox.push(group, message);
        };
        // A leader repeats its probe after each heartbeat, which has passed the first copy.
        let start = (append.term, append.prev);
        let is_waiting = |(other, end): &(_, u64)| *other == start && *end > entries.sent();
        if !append.entries.is_empty() && self.large_appends.get(&group).is_some_and(is_waiting) {
            return true;
        }
        let before = self.outbox.bytes();
        let is_pushed = used < bytes_max && self.outbox.push(group, message);
        if self.outbox.bytes() >= before + LARGE_APPEND_BYTES {
            let end = entries.sent() + (entries.len() + self.outbox.bytes()) as u64;
            self.large_appends.insert(group, (start, end));
        }
        is_pushed
    }

    /// Returns the buffer to append complete frames to. The caller must bound their size.
    #[inline]
    pub fn queue(&mut self, class: Class) -> &mut Vec<u8> {
        self.used_queues |= 1 << class as u8;
        self.queues[class as usize].tail()
    }

    /// Returns the bytes that wait in a queue. Raft messages count from their first flush.
    #[inline]
    #[must_use]
    pub fn queued_bytes(&self, class: Class) -> usize {
        self.queues[class as usize].len()
    }

    /// Returns whether nothing is queued.
    #[inline]
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.used_queues == 0 && self.outbox.is_empty()
    }

    /// Returns whether [`Self::flush`] would send anything.
    #[inline]
    #[must_use]
    pub fn has_output(&self) -> bool {
        !self.is_empty() && (!self.has_backlog || self.can_reduce_backlog())
    }

    fn can_reduce_backlog(&self) -> bool {
        let can_send = |number: usize| {
            let has_messages = number == FOREGROUND && !self.outbox.is_empty();
            self.windows[number].room() > 0 && (has_messages || self.has_frames_for(number))
        };
        self.used_queues & 1 << Class::Urgent as u8 != 0
            || !self.urgent_outbox.is_empty()
            || (0..WINDOWS).any(can_send)
    }

    fn has_frames_for(&self, window: usize) -> bool {
        self.queues[2 * window..][..2].iter().any(|queue| !queue.is_empty())
    }

    /// Takes the probes and acknowledgements that `inbox` has decoded.
    #[inline]
    pub fn receive(&mut self, inbox: &mut Inbox, now: impl FnOnce() -> Duration) {
        if let Some(signals) = inbox.flow().take_signals() {
            self.receive_signals(&signals, now());
        }
    }

    fn receive_signals(&mut self, signals: &Signals, now: Duration) {
        for number in 0..WINDOWS {
            if let Some(offset) = signals.probes[number] {
                self.owed[number] = Some(offset);
                self.used_queues |= 1 << Class::Urgent as u8;
            }
            if let Some(offset) = signals.acknowledgements[number] {
                self.windows[number].acknowledge(offset, now);
                self.fit_frames_to_window();
                // A limit that has shrunk must not be filled by bytes that nobody acknowledges.
                let urgent = self.queues[Class::Urgent as usize].tail();
                if probe_if_due(&mut self.windows[number], number, || now, urgent) {
                    self.used_queues |= 1 << Class::Urgent as u8;
                }
            }
        }
    }

    /// Appends the frames that may be sent now to `out`. Entries and requests that fit their window
    /// read the clock only for a probe.
    #[inline]
    pub fn flush(&mut self, now: impl Fn() -> Duration, out: &mut Vec<u8>) {
        if self.used_queues & 1 << Class::Urgent as u8 != 0 {
            self.flush_urgent(out);
        }
        if !self.has_backlog && !self.is_empty() {
            self.flush_foreground(&now, out);
        }
        if !self.is_empty() {
            self.flush_queues(now(), out);
        }
    }

    /// Sends all messages and requests, or none if they exceed the window.
    #[inline]
    fn flush_foreground(&mut self, now: &impl Fn() -> Duration, out: &mut Vec<u8>) {
        let [entries, requests, ..] = &mut self.queues;
        let window = &mut self.windows[FOREGROUND];
        let bytes = (entries.len() + self.outbox.bytes() + requests.len()) as u64;
        if bytes > QUANTUM_MAX {
            window.restart_if_idle(now());
        }
        if bytes > window.room() {
            return;
        }
        window.add_sent(bytes);
        entries.take_all(out);
        self.outbox.seal_into(out);
        requests.take_all(out);
        self.used_queues &= !(1 << Class::Entries as u8 | 1 << Class::Requests as u8);
        probe_if_due(window, FOREGROUND, now, out);
    }

    fn flush_urgent(&mut self, out: &mut Vec<u8>) {
        self.used_queues &= !(1 << Class::Urgent as u8);
        for (number, owed) in self.owed.iter_mut().enumerate() {
            owed.take().into_iter().for_each(|offset| seal_acknowledgement(number, offset, out));
        }
        self.queues[Class::Urgent as usize].take_all(out);
    }

    #[inline(never)]
    fn flush_queues(&mut self, now: Duration, out: &mut Vec<u8>) {
        // Heartbeats of many groups can cause the delay that shrinks the window. Those groups
        // quiesce only once their entries have arrived, so these get about as many bytes.
        let shares = [self.urgent_outbox.bytes() as u64, 0];
        self.urgent_outbox.seal_into(out);
        // An empty outbox keeps its buffer for the next turn.
        if !self.outbox.is_empty() {
            self.outbox.seal_into(self.queues[Class::Entries as usize].tail());
        }
        (0..WINDOWS).for_each(|n| self.fill_window(n, shares[n], now, out));
        let used = self.queues.iter().enumerate().filter(|(_, queue)| !queue.is_empty());
        self.used_queues = used.map(|(number, _)| 1 << number).sum();
        self.has_backlog = self.used_queues != 0;
        if !self.has_backlog {
            self.large_appends.clear();
        }
    }

    /// Serves the two queues of a window in turn, and probes after each quantum. The whole quanta
    /// in `share` bytes are sent even beyond the limit.
    fn fill_window(&mut self, number: usize, share: u64, now: Duration, out: &mut Vec<u8>) {
        self.windows[number].restart_if_idle(now);
        let share = share.min(SHARE_IN_FLIGHT_MAX.saturating_sub(self.windows[number].in_flight()));
        let share_end = self.windows[number].sent() + share;
        loop {
            let has_frames = self.has_frames_for(number);
            let window = &mut self.windows[number];
            probe_if_due(window, number, || now, out);
            let is_within_share = window.sent() + quantum(window) <= share_end;
            if !has_frames || window.room() == 0 && !is_within_share {
                return;
            }
            let stream = 2 * number + self.turns[number];
            self.turns[number] ^= 1;
            let sizes = (quantum(window) as usize, quantum(window).max(window.room()) as usize);
            window.add_sent(self.queues[stream].take(stream, sizes, out) as u64);
        }
    }
}
