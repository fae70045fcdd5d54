//! Reads the state and entries of groups from a recoverable WAL.

use std::borrow::BorrowMut;

use bytes::Bytes;
use raft_core::{Entry, GroupId, Index, LogId};

use super::{Files, InspectError};
use crate::arena::Blocks;
use crate::error::{Damage, OpenError};
use crate::index::GroupLog;
use crate::isolate::recover_isolating;
use crate::op::SegmentId;
use crate::record::{BLOCK_BYTES, RECORD_HEADER_BYTES, RecordHeader};
use crate::recover::{Medium, Survey};

/// The minimum read size in bytes, because the group's next entry is often nearby.
const WINDOW_BYTES: u64 = 64 << 10;

/// A WAL as a starting node would recover it.
pub struct Export<F> {
    files: F,
    survey: Survey,
    /// The length of each segment file.
    lengths: Vec<(SegmentId, u64)>,
    /// The segment, offset and data of the last read.
    window: Option<(SegmentId, u64, Blocks)>,
}

impl<F: BorrowMut<Files>> Export<F> {
    /// Verifies the WAL. Corrupt entries are tolerated if their group can be identified.
    ///
    /// # Errors
    /// [`InspectError::Open`] if recovery fails.
    pub fn open(mut files: F) -> Result<Self, InspectError> {
        let medium = files.borrow_mut();
        let (store, core) = medium.identity()?;
        let (survey, _) = recover_isolating(medium, store, core)?;
        let lengths = medium.segments()?;
        Ok(Self { files, survey, lengths, window: None })
    }

    /// Iterates over the groups, in arbitrary order.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.survey.index.groups().map(|(group, _)| group)
    }

    /// Returns the log of a group.
    ///
    /// # Errors
    /// [`InspectError::NoGroup`].
    pub fn log(&self, group: GroupId) -> Result<&GroupLog, InspectError> {
        self.survey.index.group(group).ok_or(InspectError::NoGroup { group })
    }

    /// Iterates over a group's entries after `behind`, or from its first index if that is later. An
    /// unreadable entry yields an error.
    ///
    /// Yields nothing if the log has a different term at that index: a node can crash after
    /// installing a snapshot from its leader and before discarding the log that it replaces.
    pub fn entries(
        &mut self,
        group: GroupId,
        behind: LogId,
    ) -> impl Iterator<Item = Result<Entry, InspectError>> {
        let agrees = |log: &&GroupLog| log.term(behind.index).is_none_or(|t| t == behind.term);
        let first = self.log(group).ok().filter(agrees).map(GroupLog::first);
        let indices = first.into_iter().flat_map(move |first| first.max(behind.index.next()).0..);
        indices.map_while(move |index| self.entry(group, Index(index)).transpose())
    }

    /// Returns a group's entry at `index`, or `None` if it is not in the log.
    ///
    /// # Errors
    /// [`InspectError::Open`] if the entry is corrupt or unreadable.
    pub fn entry(&mut self, group: GroupId, index: Index) -> Result<Option<Entry>, InspectError> {
        let log = self.survey.index.group(group);
        let found = log.and_then(|log| Some((log.place(index)?, log.term(index)?)));
        let Some((place, term)) = found else {
            return Ok(None);
        };
        let Some(&segment) = self.survey.segments.get(usize::from(place.slot())) else {
            return Ok(None);
        };
        let (offset, id) = (place.offset(), LogId::new(term, index));
        let head = RecordHeader::read(self.read(segment, offset, RECORD_HEADER_BYTES)?);
        let data = head.map_or(0, |head| head.data_len as usize);
        let entry = parse(self.read(segment, offset, RECORD_HEADER_BYTES + data)?, group, id);
        let damage = Damage { segment, offset, batch_seq: 0, identity: Some((group, index)) };
        Ok(Some(entry.ok_or(OpenError::Corrupt(damage))?))
    }

    /// Returns at least `bytes` bytes from `offset`, or fewer at the end of the file.
    fn read(
        &mut self,
        segment: SegmentId,
        offset: u64,
        bytes: usize,
    ) -> Result<&[u8], InspectError> {
        let length = self.lengths.iter().find(|(id, _)| *id == segment).map_or(0, |(_, n)| *n);
        let end = (offset + bytes as u64).min(length);
        let covers = |(id, start, blocks): &(SegmentId, u64, Blocks)| {
            *id == segment && *start <= offset && end <= start + blocks.bytes().len() as u64
        };
        if !self.window.as_ref().is_some_and(covers) {
            let start = offset - offset % BLOCK_BYTES as u64;
            let bytes = (end.saturating_sub(start)).max(WINDOW_BYTES).min(length - start);
            let mut blocks = Blocks::zeroed(bytes as usize);
            self.files.borrow_mut().read(segment, start, blocks.bytes_mut())?;
            self.window = Some((segment, start, blocks));
        }
        let window = self.window.as_ref();
        Ok(window.map_or(&[], |(_, start, blocks)| &blocks.bytes()[(offset - start) as usize..]))
    }
}

fn parse(bytes: &[u8], group: GroupId, id: LogId) -> Option<Entry> {
    let head = RecordHeader::read(bytes).filter(RecordHeader::is_intact)?;
    let ours = head.group == group.0 && head.id() == id;
    let data = bytes.get(RECORD_HEADER_BYTES..)?.get(..head.data_len as usize)?;
    if !ours || !head.holds(data) {
        return None;
    }
    Some(Entry { id, kind: head.entry_kind()?, data: Bytes::copy_from_slice(data) })
}
