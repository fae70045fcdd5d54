//! Tests handoffs of several partitions.

use super::*;

fn slot(slot: u16) -> SlotRange {
    SlotRange { first: slot, last: slot }
}

impl Cluster {
    /// Returns the rounds of mail that the job and its sweep take.
    fn run_job(&mut self, from: u64, to: u64, range: SlotRange) -> usize {
        let (to, batch_bytes) = (GroupId(to), Control::BATCH_BYTES);
        assert_eq!(
            self.control(from, Control::Start { to, range, retire: false, batch_bytes }),
            ""
        );
        (0..).take_while(|_| self.round()).count()
    }

    /// Gives the slots below 15,000 to group 2, as this many partitions.
    fn fragmented(keys: usize, partitions: u16) -> Self {
        let (mut cluster, size) = (Self::new(), 15_000 / partitions);
        cluster.fill(keys);
        for first in (0..partitions).map(|number| number * size) {
            cluster.run_job(1, 2, SlotRange { first, last: first + size - 1 });
        }
        cluster
    }
}

#[test]
fn the_entries_of_a_job_do_not_depend_on_earlier_moves() {
    let [one, many] = [1, 300].map(|partitions| {
        let mut cluster = Cluster::fragmented(3500, partitions);
        let rounds = cluster.run_job(2, 1, SlotRange::ALL);
        assert_eq!(cluster.group(1).export().count(), 3500);
        assert!(cluster.group(2).partitions.is_empty());
        rounds
    });
    assert!(many <= one + 2, "{many} rounds instead of {one}");
}

#[test]
fn an_incomplete_copy_of_a_later_partition_is_refused() {
    let mut cluster = Cluster::fragmented(900, 3);
    cluster.start(2, 3, SlotRange::ALL, false);
    while cluster.group(3).partitions.get(1).is_none_or(|second| second.table.len() == 0) {
        assert!(cluster.round());
    }
    cluster.0[2].iter_mut().for_each(|kv| kv.partitions[1].clear());
    cluster.settle();
    assert!(cluster.group(2).ownership().failure.unwrap().contains("verification"));
    assert_eq!(cluster.slots(), ["15000-16383", "0-14999", ""]);
    assert!(cluster.group(3).partitions.is_empty());
}

#[test]
fn a_delayed_offer_with_a_high_epoch_does_not_displace_a_later_handoff() {
    let mut cluster = Cluster::new();
    for _ in 0..3 {
        cluster.run_job(1, 2, slot(0));
        cluster.run_job(2, 1, slot(0));
    }
    cluster.start(1, 3, SlotRange::ALL, false);
    cluster.control(1, Control::Cancel);
    cluster.start(1, 2, slot(1), false);
    while cluster.deliver(1, 2, usize::MAX) | cluster.deliver(2, 1, usize::MAX) {}
    cluster.start(2, 3, slot(1), false);
    cluster.deliver(2, 3, usize::MAX);
    cluster.deliver(3, 2, usize::MAX);
    assert!(cluster.group(2).has_slots_in_transit());
    cluster.deliver(1, 3, usize::MAX);
    cluster.settle();
    assert_eq!(cluster.slots(), ["0,2-16383", "", "1"]);
}

/// Entries, messages and snapshots of command version 10 must never change.
#[test]
fn the_formats_of_a_combined_handoff_do_not_change() {
    let start =
        Control::Start { to: GroupId(3), range: UPPER_HALF, retire: false, batch_bytes: 64 };
    let entry = start.encode_for(10);
    assert_eq!(entry[..], *b"\x01\x2a\0\0\0\0\0\0\0\0\x03\x80\x40\xff\x7f\0\x40");
    let mut cluster = Cluster::fragmented(60, 6);
    cluster.apply(2, &entry);
    let [offer, _] = mail::packets(cluster.group(2), 2, 3, usize::MAX).unwrap();
    let logged = cluster.group(3).admit(&Op::Write(offer), 1).command().unwrap().clone();
    assert_eq!([entry, logged].map(|entry| cluster.group(3).command_version(&entry)), [10, 10]);
    let (mut checksum, pairs) = (0, [(2, 3), (3, 2), (2, 2)]);
    loop {
        for group in [2, 3] {
            let kv = cluster.group(group);
            kv.begin_snapshot();
            let (chunks, state) = (chunks(kv), kv.ownership());
            let is_running =
                state.outgoing.is_some() || !state.incoming.is_empty() || state.sweeping;
            assert_eq!(chunks.iter().any(|chunk| chunk[0] == 14), is_running);
            let copy = restore(group, &chunks);
            assert_eq!(copy.digest(), kv.digest());
            (*kv, checksum) = (copy, hash(checksum, &chunks.concat()));
        }
        if !pairs.iter().any(|(from, to)| cluster.deliver(*from, *to, usize::MAX)) {
            break;
        }
    }
    assert_eq!(cluster.slots(), ["15000-16383", "0-8191", "8192-14999"]);
    assert_eq!(checksum, 8_432_868_712_400_122_722);
}
