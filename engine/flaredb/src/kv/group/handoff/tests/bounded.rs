//! Tests jobs that bring each other's slots back.

use test_support::settings::scaled;

use super::*;

/// Opposite jobs end within this many rounds of mail, unless they take back each other's slots.
const ROUNDS_MAX: usize = 200;

/// Groups 1 and 2 own three partitions each, and then start to give each other everything.
fn opposite_jobs(command_version: u8) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.fill(200);
    for part in 0..6 {
        let range = SlotRange { first: part * 1000, last: part * 1000 + 999 };
        cluster.start(1, 2, range, false);
        cluster.settle();
        if part % 2 == 0 {
            cluster.start(2, 1, range, false);
            cluster.settle();
        }
    }
    for (from, to) in [(1, GroupId(2)), (2, GroupId(1))] {
        let start = Control::Start { to, range: SlotRange::ALL, retire: false, batch_bytes: 512 };
        cluster.apply(from, &start.encode_for(command_version));
    }
    cluster
}

#[test]
fn opposite_jobs_swap_their_slots_and_end() {
    let mut cluster = opposite_jobs(6);
    let before = cluster.slots();
    let ends = (0..ROUNDS_MAX).any(|_| {
        for group in [1, 2] {
            cluster.group(group).begin_snapshot();
            let copy = restore(group, &chunks(cluster.group(group)));
            assert_eq!(copy.digest(), cluster.group(group).digest());
            cluster.0[group as usize - 1][0] = copy;
        }
        !cluster.round()
    });
    assert!(ends);
    assert_eq!(cluster.slots(), [&before[1][..], &before[0], &before[2]]);
}

/// Older replicas apply these entries too.
#[test]
fn jobs_of_command_version_2_take_slots_that_arrive_later() {
    let mut cluster = opposite_jobs(5);
    assert!((0..scaled(ROUNDS_MAX)).all(|_| cluster.round()));
}

#[test]
fn the_formats_of_a_bounded_job_do_not_change() {
    let start =
        Control::Start { to: GroupId(2), range: UPPER_HALF, retire: false, batch_bytes: 64 };
    let entry = start.encode_for(6);
    assert_eq!(entry[..], *b"\x01\x25\0\0\0\0\0\0\0\0\x02\x80\x40\xff\x7f\0\x40");
    let mut cluster = opposite_jobs(6);
    assert_eq!(cluster.group(1).command_version(&entry), 6);
    cluster.group(2).begin_snapshot();
    assert_eq!(chunks(cluster.group(2))[0], [13, 9]);
}
