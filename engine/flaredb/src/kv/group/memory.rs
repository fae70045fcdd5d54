//! The memory limit. A group's leader refuses the writes that may need more memory while a node
//! with a replica of the group is over its limit.
//!
//! Nothing here is replicated. The leader serves a refused write as a *refusal query*, which never
//! leaves it. That query is linearizable and waits for earlier entries, so the retry of a
//! `FLARE.ONCE` write finds the reply of any attempt that was applied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{PoisonError, RwLock};

use bytes::Bytes;
use engine::{GroupId, NodeId};

use super::Kv;
use super::distributed::Plan;
use crate::kv::format::Write;
use crate::kv::format::answer::{error, is_error};
use crate::kv::format::begin_options::BeginOptions;
use crate::kv::format::codec::Operand::{Raw, Varint};
use crate::kv::format::codec::{Reader, encode, header};
use crate::kv::format::entry::{self, Step};
use crate::kv::partition::keys::Keys;
use crate::kv::partition::request::{Envelope, Mutation};
use crate::kv::partition::types::AcrossSlots;
use crate::slots::slot_of;
use crate::spec::DENY_OOM;

/// The operation of a refusal query. No command version includes it. Its operands are empty, or the
/// session and write numbers as varints, and the key that locates the session.
pub(super) const REFUSAL: u8 = 253;

/// A replica adds its size to the node's total when it has changed by one part in this many, so
/// that the shards seldom write to the shared counter.
const ACCURACY: u64 = 256;

/// The text of the refusal.
pub(super) const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";
pub(super) const UNDECIDED: &str = "UNCERTAIN the memory limit is reached, and an earlier attempt \
                                    of this write may still be in progress";

/// Returns whether `reply` refuses a whole request because of the memory limit.
pub(crate) fn is_out_of_memory(reply: &[u8]) -> bool {
    is_error(reply, OUT_OF_MEMORY)
}

/// The memory use and limit of a node, and the peers that are over theirs.
#[derive(Debug, Default)]
pub(crate) struct NodeMemory {
    used: AtomicU64,
    /// Zero for no limit.
    limit: AtomicU64,
    has_full_peers: AtomicBool,
    /// The group numbers of each full peer, and when that report expires, in milliseconds.
    full_peers: RwLock<BTreeMap<NodeId, (BTreeSet<u64>, u64)>>,
}

impl NodeMemory {
    /// Returns the bytes of all local replicas, to within 0.4%.
    pub(crate) fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    pub(crate) fn limit(&self) -> Option<u64> {
        Some(self.limit.load(Relaxed)).filter(|limit| *limit > 0)
    }

    /// Zero removes the limit.
    pub(crate) fn set_limit(&self, bytes: u64) {
        self.limit.store(bytes, Relaxed);
    }

    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.limit().is_some_and(|limit| self.used() > limit)
    }

    /// Returns whether this node or any peer is full.
    #[inline]
    pub(crate) fn is_any_full(&self) -> bool {
        self.is_full() || self.has_full_peers.load(Relaxed)
    }

    /// Returns whether a peer with a replica of `group` is full.
    pub(crate) fn is_on_full_peer(&self, group: GroupId) -> bool {
        self.has_full_peers.load(Relaxed) && {
            let peers = self.full_peers.read().unwrap_or_else(PoisonError::into_inner);
            peers.values().any(|(groups, _)| groups.contains(&group.number()))
        }
    }

    pub(crate) fn full_peers(&self) -> Vec<NodeId> {
        self.full_peers.read().unwrap_or_else(PoisonError::into_inner).keys().copied().collect()
    }

    /// Records the groups for which `peer` has no room, until `expiry_ms`.
    pub(crate) fn note_peer(&self, peer: NodeId, groups: BTreeSet<u64>, expiry_ms: u64) {
        let mut peers = self.full_peers.write().unwrap_or_else(PoisonError::into_inner);
        peers.insert(peer, (groups, expiry_ms));
        peers.retain(|_, (groups, _)| !groups.is_empty());
        self.has_full_peers.store(!peers.is_empty(), Relaxed);
    }

    /// Forgets the reports that have expired.
    pub(crate) fn expire_peers(&self, now_ms: u64) {
        if self.has_full_peers.load(Relaxed) {
            let mut peers = self.full_peers.write().unwrap_or_else(PoisonError::into_inner);
            peers.retain(|_, (_, expiry_ms)| *expiry_ms > now_ms);
            self.has_full_peers.store(!peers.is_empty(), Relaxed);
        }
    }
}

/// Returns whether `test` holds for a command of `entry`. The effects of a script have none: they
/// were checked during its evaluation.
fn has_command(entry: &[u8], test: &dyn Fn(Mutation<'_>) -> bool) -> bool {
    let request = Envelope::of_entry(entry);
    if !request.has_session() && request.transaction().is_none() {
        return Mutation::decode(entry).is_some_and(|(_, command)| test(command));
    }
    !request.has_verdict()
        && request.steps().any(|step| matches!(step, Step::Write(it) if has_command(it, test)))
}

/// Returns whether `entry` has a command with Redis's `denyoom` flag.
pub(super) fn grows(entry: &[u8]) -> bool {
    has_command(entry, &|command| match command {
        Mutation::Collection(operation) => operation.command().has(DENY_OOM),
        Mutation::Write(write)
        | Mutation::Checked(write, _)
        | Mutation::Ordered(write)
        | Mutation::LargeCopy(write) => match write {
            Write::Set { .. }
            | Write::SetMany { .. }
            | Write::SetRange { .. }
            | Write::Append { .. }
            | Write::Add { .. }
            | Write::AddFloat { .. }
            | Write::Copy { .. }
            | Write::HashSet { .. }
            | Write::HashSetFor { .. }
            | Write::HashAdd { .. }
            | Write::HashAddFloat { .. } => true,
            Write::AdvanceClock
            | Write::Clear
            | Write::Delete(_)
            | Write::DeleteIf { .. }
            | Write::Take(_)
            | Write::Expire { .. }
            | Write::GetExpire { .. }
            | Write::Persist(_)
            | Write::Rename { .. }
            | Write::HashExpire { .. }
            | Write::HashRemove { .. }
            | Write::Transaction { .. }
            | Write::Once { .. }
            | Write::Forget(_) => false,
        },
    })
}

impl Kv {
    /// Makes the node's total include `bytes` for this replica.
    #[inline]
    pub(super) fn count_memory(&mut self, bytes: u64) {
        if bytes.abs_diff(self.counted_bytes) > self.counted_bytes / ACCURACY {
            let change = bytes.wrapping_sub(std::mem::replace(&mut self.counted_bytes, bytes));
            if let Some(node) = &self.node {
                node.memory.used.fetch_add(change, Relaxed);
            }
        }
    }

    /// On the leader: returns the query that takes the place of a write which the limit refuses.
    #[inline]
    pub(super) fn memory_refusal(&self, entry: &[u8]) -> Option<Bytes> {
        let memory = &self.node.as_ref()?.memory;
        if memory.is_any_full() { self.check_memory(entry, memory) } else { None }
    }

    #[cold]
    fn check_memory(&self, entry: &[u8], memory: &NodeMemory) -> Option<Bytes> {
        let is_full =
            |group| memory.is_on_full_peer(group) || group == self.group && memory.is_full();
        let (request, key) = match header(entry)? {
            (entry::BEGIN | entry::EXTENDED_BEGIN | entry::SCRIPT_BEGIN, _, operands) => {
                let (_, plain) = BeginOptions::split(operands);
                let Step::Write(request) = Step::decode(Reader(plain).bytes()?)? else {
                    return None;
                };
                let plan = Plan::decode(operands)?;
                // RENAME and SMOVE need no memory, unless they move data to other nodes.
                let moves_to_full = |command: Mutation<'_>| {
                    let is_move = match command {
                        Mutation::Write(write) => matches!(write, Write::Rename { .. }),
                        Mutation::Checked(..) | Mutation::Ordered(_) | Mutation::LargeCopy(_) => {
                            false
                        }
                        Mutation::Collection(operation) => {
                            operation.command().across_slots == AcrossSlots::MoveMember
                        }
                    };
                    let (keys, mut full) = (command.keys(), Vec::new());
                    if is_move {
                        keys.for_each(&mut |key| {
                            full.push(is_full(plan.groups()[plan.part_of(key)]))
                        });
                    }
                    full == [false, true]
                };
                let is_refused = plan.groups().iter().copied().any(is_full)
                    && (grows(request) || has_command(request, &moves_to_full));
                (is_refused.then_some(request)?, plan.first_key()?)
            }
            _ if is_full(self.group) && grows(entry) => (entry, Keys::of_entry(entry).first()?),
            _ => return None,
        };
        // If the slot has moved, the write has no effect and its reply says so.
        self.owner(slot_of(key))?;
        Some(match Envelope::of_entry(request).once() {
            Some(once) => encode(REFUSAL, 0, &[Varint(once.session), Varint(once.write), Raw(key)]),
            None => encode(REFUSAL, 0, &[]),
        })
    }

    /// Answers a refusal query.
    pub(super) fn answer_refusal(&self, operands: &[u8], reply: &mut Vec<u8>) {
        let mut reader = Reader(operands);
        let (Some(session), Some(write)) = (reader.varint(), reader.varint()) else {
            return error(reply, OUT_OF_MEMORY);
        };
        let key = reader.rest();
        let Some(index) = self.owner(slot_of(key)) else { return error(reply, UNDECIDED) };
        if !self.partitions[index].sessions.replay(session, write, reply) {
            error(reply, if self.may_wait_for(key) { UNDECIDED } else { OUT_OF_MEMORY });
        }
    }
}
