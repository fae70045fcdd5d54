//! The entries with which an operator or a node controls the handoffs of a group.

use bytes::Bytes;
use engine::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use crate::kv::format::answer::{bulk, error, status};
use crate::kv::format::codec::{self, Operand, Reader, put_value, start};
use crate::kv::format::handoff_message::Failure;
use crate::kv::format::{entry, hash, query};
use crate::kv::group::Kv;
use crate::register::Register;
use crate::slots::{SlotRange, SlotSet};

/// A write that controls the handoffs of a group. Its reply is an [`Answer`](crate::kv::Answer):
/// the status `OK`, or an error if nothing has changed.
///
/// Every node of the cluster must support command version 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// Starts a job that gives the group's slots within `range` to another group. Repeating it
    /// while that job runs has no effect.
    Start {
        /// The target, with its generation.
        to: GroupId,
        /// The slots to move. Those that the group does not own are skipped.
        range: SlotRange,
        /// The group then refuses new slots, and may be destroyed. `range` must cover all it owns.
        retire: bool,
        /// The size of one batch of records, normally [`Control::BATCH_BYTES`].
        batch_bytes: u32,
    },
    /// Ends the job. Slots that are already released stay with the target.
    Cancel,
    /// Starts to serve slots that no group owns, without any keys.
    Adopt {
        /// The slots.
        range: SlotRange,
        /// Must exceed every epoch that these slots have had.
        epoch: u32,
    },
    /// Ends all handoffs and mail with a group that no longer exists.
    PeerDestroyed(GroupId),
}

/// The log format of [`Control`]. The order of variants and fields is a part of it.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::kv) enum Command {
    Start(Job),
    Cancel,
    Adopt { range: SlotRange, epoch: u32 },
    PeerDestroyed(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::kv) struct Job {
    pub(super) to: u64,
    pub(super) range: SlotRange,
    pub(super) retire: bool,
    pub(super) batch_bytes: u32,
}

impl Control {
    /// The default batch size. Two batches fit in one mailbox packet.
    pub const BATCH_BYTES: u32 = 120 << 10;

    /// Encodes the log entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self.command() {
            Command::Start(job) => encode(entry::COMBINED_JOB, &job),
            command => encode(entry::CONTROL, &command),
        }
    }

    /// Encodes the entry that a log of an earlier command version may hold.
    ///
    /// From version 6, a job leaves out the slots that the group starts to receive after it.
    /// From version 10, a job moves all its partitions in one handoff.
    #[cfg(test)]
    pub(super) fn encode_for(&self, command_version: u8) -> Bytes {
        match (self.command(), command_version) {
            (Command::Start(job), 6..10) => encode(entry::BOUNDED_JOB, &job),
            (command, ..6) => encode(entry::CONTROL, &command),
            _ => self.encode(),
        }
    }

    fn command(&self) -> Command {
        match *self {
            Self::Start { to, range, retire, batch_bytes } => {
                Command::Start(Job { to: to.0, range, retire, batch_bytes })
            }
            Self::Cancel => Command::Cancel,
            Self::Adopt { range, epoch } => Command::Adopt { range, epoch },
            Self::PeerDestroyed(peer) => Command::PeerDestroyed(peer.0),
        }
    }
}

fn encode(operation: u8, operands: &impl Serialize) -> Bytes {
    let mut out = start(operation, 0, 32);
    put_value(&mut out, operands);
    out.into()
}

pub(super) fn slots_of(range: SlotRange) -> Result<SlotSet, String> {
    range.is_valid().then(|| range.into()).ok_or_else(|| "invalid slot range".to_owned())
}

impl Kv {
    pub(in crate::kv) fn apply_control(&mut self, command: Command, reply: &mut Vec<u8>) {
        let result = match command {
            Command::Start(job) => self.start_job(job, None, 1),
            Command::Cancel => self.cancel_job(),
            Command::Adopt { range, epoch } => self.adopt(range, epoch),
            Command::PeerDestroyed(peer) => {
                self.peer_destroyed(GroupId(peer));
                Ok(())
            }
        };
        self.reply_to_control(result, reply);
    }

    pub(in crate::kv) fn apply_bounded_job(
        &mut self,
        job: Job,
        is_combined: bool,
        reply: &mut Vec<u8>,
    ) {
        let newest = self.partitions.iter().map(|partition| partition.descriptor.id).max();
        let partitions_max = if is_combined { usize::MAX } else { 1 };
        let result = self.start_job(job, Some(newest.unwrap_or(0)), partitions_max);
        self.reply_to_control(result, reply);
    }

    fn reply_to_control(&self, result: Result<(), String>, reply: &mut Vec<u8>) {
        match result {
            Ok(()) => status(reply, "OK"),
            Err(cause) => error(reply, &format!("ERR group {}: {cause}", self.group.number())),
        }
    }

    fn adopt(&mut self, range: SlotRange, epoch: u32) -> Result<(), String> {
        let slots = slots_of(range)?;
        self.check_can_receive(&slots).map_err(|failure| failure.to_string())?;
        if let Some(id) = self.add_partition(self.seed, &slots, epoch) {
            self.activate([(id, slots)]);
        }
        Ok(())
    }

    fn peer_destroyed(&mut self, peer: GroupId) {
        self.discard_incoming(peer);
        self.end_job_for(peer, Failure::TargetDestroyed);
        self.mailbox.close(peer);
        self.forget_transactions_with(peer);
    }
}

/// Encodes an entry that stores the value of `write` if the register still has its version.
pub(crate) fn register_entry(write: &Register) -> Bytes {
    encode(entry::REGISTER, write)
}

/// Encodes a query that delivers the report of `node` and returns a `HeartbeatReply`, as JSON in a
/// bulk string. With an empty report it only reads the register.
pub(crate) fn heartbeat_query(node: NodeId, report: &[u8]) -> Bytes {
    codec::encode(query::HEARTBEAT, 0, &[Operand::Varint(node.0), Operand::Raw(report)])
}

impl Kv {
    pub(in crate::kv) fn register_digest(&self) -> u64 {
        let Register { version, value } = &self.register;
        if self.register.is_set() { hash(*version, value.as_bytes()) } else { 0 }
    }

    pub(in crate::kv) fn apply_register(&mut self, write: Register, reply: &mut Vec<u8>) {
        if self.ownership().retiring {
            return error(reply, "ERR group 1 is being merged into another group");
        }
        if !self.register.apply(write) {
            return error(reply, "CONFLICT the autopilot's record has changed; retry");
        }
        self.publish_register();
        status(reply, "OK");
    }

    pub(in crate::kv) fn publish_register(&self) {
        if let Some(node) = self.node.as_ref().filter(|_| self.register.is_set()) {
            node.exchange.agent.publish(self.group, &self.register);
        }
    }

    pub(in crate::kv) fn answer_heartbeat(&self, operands: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let mut reader = Reader(operands);
        let (from, exchange) = (NodeId(reader.varint()?), &self.node.as_ref()?.exchange);
        let reply = exchange.agent.heartbeat(&self.register, from, reader.rest());
        bulk(out, &serde_json::to_vec(&reply).ok()?);
        Some(())
    }

    /// Returns the version and the JSON text of the autopilot's record, if this group holds it.
    #[must_use]
    pub fn autopilot_record(&self) -> Option<(u64, &str)> {
        self.register.is_set().then_some((self.register.version, &self.register.value))
    }
}
