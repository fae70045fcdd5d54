//! The deadlines at which a leader proposes an entry to an idle group.

use super::*;
use crate::kv::partition::sessions::IDLE_MS;

const NOW: u64 = 1_800_000_000_000;

/// Does what an idle leader does, from the time `now` on. Returns the time of each entry.
fn run_idle(kv: &mut Kv, mut now: u64) -> Vec<u64> {
    let mut times = Vec::new();
    while let Some(at) = kv.next_deadline() {
        now = now.max(at);
        one(kv, kv.deadline_command(now).unwrap());
        times.push(now);
        assert!(times.len() < 100, "the deadline does not move");
    }
    times
}

#[test]
fn only_data_with_a_deadline_needs_entries() {
    let mut kv = kv();
    one(&mut kv, set(b"kept", b"v", Life::Forever, NOW));
    assert_eq!(kv.next_deadline(), None);
    for number in 0..2000u32 {
        one(&mut kv, set(&number.to_le_bytes(), b"v", Life::In(1000), NOW));
    }
    assert_eq!(run_idle(&mut kv, NOW), [NOW + 1100; 2]);
    assert_eq!(kv.gauges.keys.read(), 1);
}

#[test]
fn an_idle_session_expires() {
    let (mut kv, entry) = (kv(), &set(b"k", b"v", Life::Forever, NOW));
    let session = session_number(NOW, 1);
    one(&mut kv, Write::Once { session, write: 1, first: 1, entry }.encode(NOW));
    assert_eq!(run_idle(&mut kv, NOW), [NOW + IDLE_MS + 100]);
    assert_eq!(kv.partitions[0].sessions.memory(), 0);
}

#[test]
fn deadlines_follow_a_wall_clock_that_was_set_back() {
    let mut kv = kv();
    one(&mut kv, Write::AdvanceClock.encode(2 * NOW));
    one(&mut kv, set(b"k", b"v", Life::In(1000), NOW));
    assert_eq!(run_idle(&mut kv, NOW), [NOW + 1100]);
}

#[test]
fn a_key_that_a_transaction_pins_has_no_deadline() {
    let mut kv = kv();
    one(&mut kv, set(b"k", b"v", Life::In(1000), NOW));
    kv.partitions[0].pins.add(b"k", NOW);
    assert_eq!(kv.next_deadline(), None);
    kv.partitions[0].pins.remove(b"k");
    assert_eq!(run_idle(&mut kv, NOW), [NOW + 1100]);
}
