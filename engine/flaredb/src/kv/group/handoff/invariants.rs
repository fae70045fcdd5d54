//! Assertions about the partitions and handoffs of a group, for builds with debug assertions.

use std::collections::BTreeSet;

use crate::kv::group::Kv;
use crate::kv::partition::Descriptor;
use crate::kv::partition::tracker::tracked;
use crate::slots::SlotSet;

impl Kv {
    /// Panics if the handoff state and the partitions contradict each other.
    pub(in crate::kv) fn assert_handoff_invariants(&self) {
        let Some(handoffs) = &self.handoffs else { return };
        let sets = self.partitions.iter().map(|partition| &partition.descriptor.slots);
        let served = SlotSet::union_of(sets.clone());
        assert_eq!(
            served.len(),
            sets.map(SlotSet::len).sum::<usize>(),
            "one partition serves a slot"
        );
        let outgoing = |released| {
            let out = handoffs.outgoing.as_ref().filter(|out| out.released == released);
            out.map(|out| out.slots.clone()).unwrap_or_default()
        };
        let copied =
            SlotSet::union_of(tracked(&self.partitions).map(|(_, tracker)| tracker.slots()));
        assert_eq!(outgoing(false), copied, "changes are tracked only during the copy");
        assert!(
            tracked(&self.partitions)
                .all(|(p, it)| it.slots().difference(&p.descriptor.slots).is_empty()),
            "the source serves the slots until it releases them"
        );
        let descriptors = self.partitions.iter().map(|partition| &partition.descriptor);
        assert_eq!(
            outgoing(true),
            SlotSet::union_of(descriptors.clone().map(|it| &it.retained)),
            "released slots are retained until the target serves them"
        );
        let hidden = BTreeSet::from_iter(handoffs.incoming.values().flat_map(|it| it.partitions()));
        for Descriptor { id, slots, retained, .. } in descriptors {
            assert!(
                retained.intersection(slots).is_empty(),
                "the source does not serve released slots"
            );
            assert!(
                !hidden.contains(id) || slots.is_empty(),
                "a partition in transfer serves nothing"
            );
        }
        let is_due = self.partitions.iter().any(|partition| partition.descriptor.sweep.is_some());
        assert!(handoffs.sweeping || !is_due, "a sweep that is due has a message in the mailbox");
        assert!(
            !handoffs.retiring || handoffs.incoming.is_empty(),
            "a retiring group takes no slots"
        );
    }
}
