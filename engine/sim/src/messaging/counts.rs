//! Counts that show which messaging paths a run exercised.

use engine::GroupId;

use super::machine::Change;
use crate::counts::counts;

counts! {
    /// How often each messaging path was taken. Displays as one line per area.
    MessagingCounts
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

impl MessagingCounts {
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
