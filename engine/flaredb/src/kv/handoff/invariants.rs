//! Assertions about the partitions and handoffs of a group, for builds with debug assertions.

use crate::kv::Kv;
use crate::slots::SlotSet;

impl Kv {
    /// Panics if the handoff state and the partitions contradict each other.
    pub(in crate::kv) fn assert_handoff_invariants(&self) {
        let Some(handoffs) = &self.handoffs else { return };
        let sets = self.partitions.iter().map(|partition| &partition.descriptor.slots);
        let served: SlotSet = sets.clone().flat_map(SlotSet::ranges).copied().collect();
        assert_eq!(
            served.len(),
            sets.map(SlotSet::len).sum::<usize>(),
            "one partition serves a slot"
        );
        for descriptor in self.partitions.iter().map(|partition| &partition.descriptor) {
            let (id, slots) = (descriptor.id, &descriptor.slots);
            let outgoing = handoffs.outgoing.as_ref().filter(|out| out.partition == id);
            let copied = outgoing.filter(|out| !out.released).map(|out| &out.slots);
            let released = outgoing.filter(|out| out.released).map(|out| &out.slots);
            let is_tracked = descriptor.tracker.is_some();
            assert_eq!(is_tracked, copied.is_some(), "changes are tracked only during the copy");
            assert!(
                copied.is_none_or(|copied| copied.difference(slots).is_empty()),
                "the source serves the slots until it releases them"
            );
            assert!(
                released.is_none_or(|released| released.intersection(slots).is_empty()),
                "the source does not serve released slots"
            );
            assert_eq!(
                Some(&descriptor.retained).filter(|retained| !retained.is_empty()),
                released,
                "released slots are retained until the target serves them"
            );
            let is_hidden = handoffs.incoming.values().any(|incoming| incoming.partition == id);
            assert!(!is_hidden || slots.is_empty(), "a partition in transfer serves nothing");
        }
        let is_due = self.partitions.iter().any(|partition| partition.descriptor.sweep.is_some());
        assert!(handoffs.sweeping || !is_due, "a sweep that is due has a message in the mailbox");
        assert!(
            !handoffs.retiring || handoffs.incoming.is_empty(),
            "a retiring group takes no slots"
        );
    }
}
