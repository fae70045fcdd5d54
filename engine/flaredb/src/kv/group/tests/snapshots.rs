//! A snapshot captures the state at its start, regardless of concurrent writes.

use engine::RestoreError;

use super::*;

/// Restores pieces into a state machine that was just made.
pub(super) fn restored(pieces: &[Vec<u8>]) -> Result<Kv, RestoreError> {
    let mut fresh = kv();
    pieces.iter().try_for_each(|piece| fresh.restore_chunk(piece))?;
    Ok(fresh)
}

/// The pieces of a snapshot begun before, with `between` done after each.
pub(super) fn drawn(kv: &mut Kv, bytes: usize, mut between: impl FnMut(&mut Kv)) -> Vec<Vec<u8>> {
    let mut pieces = Vec::new();
    loop {
        let mut piece = Vec::new();
        let more = kv.snapshot_chunk(bytes, &mut piece);
        pieces.push(piece);
        if !more {
            return pieces;
        }
        between(kv);
    }
}

fn fill(kv: &mut Kv, keys: std::ops::Range<usize>, stamp: u64) {
    for i in keys {
        let life = if i % 3 == 0 { Life::At(5_000_000 + i as i64) } else { Life::Forever };
        one(kv, set(format!("k{i}").as_bytes(), format!("v{i}-{stamp}").as_bytes(), life, stamp));
    }
}

#[test]
fn a_snapshot_is_the_state_at_its_beginning() {
    let mut kv = kv();
    fill(&mut kv, 0..20_000, 1000);
    let digest = kv.digest();
    assert!(kv.begin_snapshot());
    let mut round = 0;
    let pieces = drawn(&mut kv, 10_000, |kv| {
        // Values change, keys come and go, segments split, the clock moves.
        fill(kv, round * 400..round * 400 + 200, 2000 + round as u64);
        fill(kv, 100_000 + round * 400..100_000 + (round + 1) * 400, 2000);
        let key = format!("k{}", 19_999 - round);
        one(kv, delete(2000, [key.as_bytes()].into_iter()));
        round += 1;
    });
    assert!(pieces.len() > 20, "{} pieces", pieces.len());
    assert_ne!(kv.digest(), digest);
    let mut copy = restored(&pieces).unwrap();
    assert_eq!(copy.digest(), digest);
    assert_eq!(copy.clock(), 1000);
    assert_eq!(ask(&mut copy, &Query::Size, 1000), ask(&mut copy, &Query::Size, 999));
    assert_eq!(ask(&mut copy, &Query::Get(b"k7"), 1000), b"$v7-1000");
    // Both go on alike from there: deadlines were restored as well.
    one(&mut copy, Write::AdvanceClock.encode(6_000_000));
    for _ in 0..20 {
        one(&mut copy, Write::AdvanceClock.encode(6_000_000));
    }
    assert_eq!(copy.partitions[0].table.len(), 20_000 - 6_667);
}

#[test]
fn no_piece_is_much_larger_than_wanted() {
    let mut kv = kv();
    let value = [b'v'; 4000];
    for i in 0..500 {
        one(&mut kv, set(format!("k{i}").as_bytes(), &value, Life::Forever, 1000));
    }
    kv.begin_snapshot();
    // All of it lies in one segment.
    let longest = drawn(&mut kv, 10_000, |_| {}).iter().map(Vec::len).max().unwrap();
    assert!((10_000..15_000).contains(&longest), "{longest} bytes");
}

#[test]
fn clearing_while_a_snapshot_is_drawn_loses_nothing_of_it() {
    let mut kv = kv();
    fill(&mut kv, 0..5_000, 1000);
    let digest = kv.digest();
    kv.begin_snapshot();
    let mut round = 0;
    let pieces = drawn(&mut kv, 5_000, |kv| {
        round += 1;
        // In the middle of a segment.
        if round == 3 {
            one(kv, Write::Clear.encode(1500));
            fill(kv, 0..100, 1600);
        }
    });
    assert_eq!(restored(&pieces).unwrap().digest(), digest);
    assert_eq!(kv.partitions[0].table.len(), 100);
}

#[test]
fn clearing_again_while_a_snapshot_is_drawn_loses_nothing_of_it_either() {
    let mut kv = kv();
    fill(&mut kv, 0..5_000, 1000);
    let digest = kv.digest();
    kv.begin_snapshot();
    let mut round = 0;
    let pieces = drawn(&mut kv, 5_000, |kv| {
        round += 1;
        if round <= 3 {
            one(kv, Write::Clear.encode(1500));
            fill(kv, 0..100 * round, 1600);
        }
    });
    assert!(round > 3, "cleared before all was drawn");
    assert_eq!(restored(&pieces).unwrap().digest(), digest);
    assert_eq!(kv.partitions[0].table.len(), 300);
}

#[test]
fn an_empty_state_has_a_snapshot_too() {
    let mut empty = kv();
    empty.begin_snapshot();
    let pieces = drawn(&mut empty, 1000, |_| {});
    assert_eq!(restored(&pieces).unwrap().digest(), kv().digest());
}

#[test]
fn pieces_that_are_not_of_one_snapshot_are_refused() {
    let mut kv = kv();
    fill(&mut kv, 0..2_000, 1000);
    kv.begin_snapshot();
    let pieces = drawn(&mut kv, 10_000, |_| {});
    assert!(restored(&pieces).is_ok());
    for missing in 0..pieces.len() - 1 {
        let mut fewer = pieces.clone();
        fewer.remove(missing);
        assert!(restored(&fewer).is_err(), "without piece {missing}");
    }
    for cut in [0, 1, 5, 100] {
        let mut shorter = pieces.clone();
        shorter[2].truncate(cut);
        assert!(restored(&shorter).is_err(), "cut to {cut}");
    }
    let mut other = Kv::new(SlotRange { first: 0, last: 5 }, 5, Arc::default());
    assert!(other.restore_chunk(&pieces[0]).is_err(), "another group's");
}

proptest! {
    #[test]
    fn no_piece_makes_it_panic(
        pieces in proptest::collection::vec(
            (0u8..5, proptest::collection::vec(any::<u8>(), 0..60)), 0..6),
    ) {
        let mut kv = kv();
        for (kind, mut rest) in pieces {
            rest.insert(0, kind);
            if kv.restore_chunk(&rest).is_err() {
                break;
            }
        }
    }
}

#[test]
fn what_is_not_installed_is_not_published_and_what_gave_way_is_freed_in_parts() {
    let mut kv = kv();
    fill(&mut kv, 0..20_000, 1000);
    kv.begin_snapshot();
    let pieces = drawn(&mut kv, 100_000, |_| ());
    let mut copy = restored(&pieces).unwrap();
    assert_eq!(copy.gauges.keys.read(), 0);
    copy.installed();
    assert_eq!(copy.gauges.keys.read(), 20_000);

    // In the middle of a snapshot, after a clearing.
    copy.begin_snapshot();
    one(&mut copy, Write::Clear.encode(2000));
    fill(&mut copy, 0..20_000, 3000);
    let parts = 1 + (1..10_000).take_while(|_| copy.drop_step()).count();
    assert!((40..1000).contains(&parts), "{parts} parts");
    assert_eq!(
        (
            copy.partitions[0].table.len(),
            copy.partitions[0].deadlines.len(),
            copy.partitions[0].garbage.indexes().len()
        ),
        (0, 0, 0)
    );
    assert!(copy.partitions[0].garbage.is_empty() && !copy.drop_step());
    assert_eq!(copy.gauges.keys.read(), 20_000, "who came after it has the say");
}
