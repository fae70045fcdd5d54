//! Counts that show which messaging paths a run exercised.

use std::fmt;

use engine::GroupId;

use super::machine::Change;

macro_rules! counts {
    ($($area:literal { $($count:ident $label:literal,)* })*) => {
        #[derive(Clone, Copy, Debug)]
        pub(super) enum Count { $($($count,)*)* }

        /// The area and label of each [`Count`].
        const LABELS: &[(&str, &str)] = &[$($(($area, $label),)*)*];
    };
}

counts! {
    "forwarding" {
        WireRequests "requests to peers",
        WireErrors "errors from peers",
        Sequential "sequential operations",
        WithoutReplica "served without a local replica",
    }
    "pipelines" {
        Direct "direct",
        Forwarded "forwarded",
        Reads "reads",
        Writes "writes",
        Refused "refused",
        Busy "busy",
        Interrupted "refused after a success",
        Uncertain "uncertain",
    }
    "mail" {
        Sent "sent",
        Delivered "delivered",
        ToSelf "to self",
        Replies "replies",
        Fragmented "in several packets",
        Closed "channels closed",
    }
    "packets" {
        Packets "sent",
        AcrossShards "across shards",
        Failed "failed",
        Duplicates "duplicates",
        Gaps "gaps",
        OtherGeneration "for another generation",
    }
}

/// How often each messaging path was taken. Displays as one line per area.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MessagingCounts([u64; LABELS.len()]);

impl MessagingCounts {
    /// Returns the area, label and value of every count.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
        LABELS.iter().zip(self.0).map(|((area, label), value)| (*area, *label, value))
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, value)| *sum += value);
    }

    pub(super) fn add(&mut self, count: Count) {
        self.add_if(true, count);
    }

    pub(super) fn add_if(&mut self, condition: bool, count: Count) {
        self.0[count as usize] += u64::from(condition);
    }

    pub(super) fn add_change(&mut self, group: GroupId, change: &Change) {
        match *change {
            Change::Appended { .. } => {}
            Change::Sent { .. } => self.add(Count::Sent),
            Change::Delivered { from, message, fragmented } => {
                self.add(Count::Delivered);
                self.add_if(from == group, Count::ToSelf);
                self.add_if(message.is_some_and(|message| message.hop > 0), Count::Replies);
                self.add_if(fragmented, Count::Fragmented);
            }
            Change::Closed { .. } => self.add(Count::Closed),
            Change::DuplicatePacket => self.add(Count::Duplicates),
            Change::PacketAfterGap => self.add(Count::Gaps),
            Change::PacketForOtherGeneration => self.add(Count::OtherGeneration),
        }
    }
}

impl fmt::Display for MessagingCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for area in Vec::from_iter(self.iter()).chunk_by(|a, b| a.0 == b.0) {
            let counts = area.iter().map(|(_, label, value)| format!("{value} {label}"));
            writeln!(f, "{:<12}{}", area[0].0, Vec::from_iter(counts).join(", "))?;
        }
        Ok(())
    }
}
