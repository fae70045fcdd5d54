//! Choosing and saving the sync method, without leaving other files behind.

use test_support::temp_dir;

use super::*;

fn speed_of(micros: u64, per_second: u64) -> SyncSpeed {
    SyncSpeed { lone: Duration::from_micros(micros), per_second }
}

#[test]
fn flush_is_chosen_for_more_throughput_at_similar_latency() {
    let dsync = speed_of(100, 20_000);
    let choice = |flush| SyncChoice::of(dsync, flush).method;
    assert_eq!(choice(speed_of(100, 60_000)), SyncMethod::Flush);
    assert_eq!(choice(speed_of(112, 25_000)), SyncMethod::Flush);
    assert_eq!(choice(speed_of(113, 60_000)), SyncMethod::Dsync, "a lone batch waits longer");
    assert_eq!(choice(speed_of(50, 24_999)), SyncMethod::Dsync, "nothing is gained");
}

#[test]
fn the_choice_is_measured_once_and_remembered() {
    let dir = temp_dir();
    let first = choose_sync(dir.path()).unwrap();
    let (dsync, flush) = first.measured.unwrap();
    println!("dsync {dsync:?}, flush {flush:?}: {}", first.method);
    assert!(dsync.per_second > 0 && flush.per_second > 0);
    assert!(dsync.lone > Duration::ZERO && flush.lone > Duration::ZERO);
    let files = || -> Vec<_> {
        fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect()
    };
    assert_eq!(files(), [FILE], "nothing else is left behind");
    let again = choose_sync(dir.path()).unwrap();
    assert_eq!(again, SyncChoice { measured: None, ..first });
    // A method set by an operator is used; an invalid file causes a new measurement.
    for method in [SyncMethod::Flush, SyncMethod::Dsync] {
        fs::write(dir.path().join(FILE), method.name()).unwrap();
        assert_eq!(choose_sync(dir.path()).unwrap(), SyncChoice { method, measured: None });
    }
    fs::write(dir.path().join(FILE), "gibberish").unwrap();
    assert!(choose_sync(dir.path()).unwrap().measured.is_some());
}
