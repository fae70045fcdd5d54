//! The send queues of a connection. Only the bandwidth scenario models flow control.

use std::time::Duration;

use net::flow::{Class, Scheduler};
use net::{Inbox, Outbox, OutboxLimits};
use raft_core::{GroupId, Message};

pub(super) enum Sender {
    Windowed(Box<Scheduler>),
    /// Sends the Raft messages, and then all other frames in order, at the next flush.
    Immediate {
        outbox: Outbox,
        frames: Vec<u8>,
    },
}

impl Sender {
    pub(super) fn immediate() -> Self {
        Self::Immediate { outbox: Outbox::new(OutboxLimits::default()), frames: Vec::new() }
    }

    pub(super) fn windowed(now: Duration) -> Self {
        let mut scheduler = Box::new(Scheduler::new(OutboxLimits::default()));
        scheduler.measure_path(now);
        Self::Windowed(scheduler)
    }

    /// Returns the scheduler, if the connection has flow control.
    pub(super) fn scheduler(&self) -> Option<&Scheduler> {
        match self {
            Self::Windowed(scheduler) => Some(scheduler),
            Self::Immediate { .. } => None,
        }
    }

    pub(super) fn push(&mut self, group: GroupId, message: &Message) -> bool {
        match self {
            Self::Windowed(scheduler) => scheduler.push(group, message),
            Self::Immediate { outbox, .. } => outbox.push(group, message),
        }
    }

    pub(super) fn queue(&mut self, class: Class) -> &mut Vec<u8> {
        match self {
            Self::Windowed(scheduler) => scheduler.queue(class),
            Self::Immediate { frames, .. } => frames,
        }
    }

    pub(super) fn receive(&mut self, inbox: &mut Inbox, now: Duration) {
        if let Self::Windowed(scheduler) = self {
            scheduler.receive(inbox, || now);
        }
    }

    pub(super) fn has_output(&self) -> bool {
        match self {
            Self::Windowed(scheduler) => scheduler.has_output(),
            Self::Immediate { outbox, frames } => !outbox.is_empty() || !frames.is_empty(),
        }
    }

    pub(super) fn flush(&mut self, now: Duration, out: &mut Vec<u8>) {
        match self {
            Self::Windowed(scheduler) => scheduler.flush(|| now, out),
            Self::Immediate { outbox, frames } => {
                outbox.seal_into(out);
                out.append(frames);
            }
        }
    }
}
