//! A killed process loses no acknowledged write.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use raft_core::{GroupId, Index};
use wal::WalConfig;

use crate::common::{Driver, check, config, entry, hard, open, temp_dir};

const DIR: &str = "WAL_KILL_DIR";
const GROUPS: u64 = 3;

/// Appends forever, and prints the groups' last index each time it is durable.
fn child(dir: &Path) {
    let (mut log, _) = Driver::open(WalConfig { depth: 4, ..config(dir) }).unwrap();
    let (reader, mut out) = (log.wal().reader(), std::io::stdout().lock());
    let mut last = reader.last_index(GroupId(1)).0;
    loop {
        let mut mark = None;
        for _ in 0..8 {
            last += 1;
            for group in 1..=GROUPS {
                let entries = [entry(group, 1, last, 700)];
                let state = Some(hard(1, 1, last));
                mark = Some(log.wal_mut().append(GroupId(group), state, &entries).unwrap());
            }
        }
        log.run_until(mark.unwrap()).unwrap();
        // Ends this process once the parent closes the pipe.
        out.write_all(format!("acked {last}\n").as_bytes()).unwrap();
    }
}

#[test]
fn what_a_killed_process_acknowledged_is_there() {
    if let Some(dir) = std::env::var_os(DIR) {
        child(Path::new(&dir));
    }
    let dir = temp_dir();
    let mut before = 0;
    for round in 0..6 {
        let mut process = Command::new(std::env::current_exe().unwrap())
            .args(test_support::own_arguments())
            .env(DIR, dir.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let (ack, acks) = std::sync::mpsc::channel();
        let reader = std::thread::spawn(move || {
            let acked = lines.map_while(Result::ok);
            let acked = acked.filter_map(|line| line.strip_prefix("acked ")?.parse::<u64>().ok());
            acked.inspect(|_| ack.send(()).unwrap_or(())).last().unwrap_or(0)
        });
        // Each round fills several segments, and ends at another place in one.
        for _ in 0..60 + 17 * round {
            acks.recv_timeout(test_support::wait::TIMEOUT).unwrap();
        }
        process.kill().unwrap();
        process.wait().unwrap();
        let acked = reader.join().unwrap();
        assert!(acked > before, "the process did nothing");
        let (log, found) = open(dir.path());
        for group in 1..=GROUPS {
            let state = &found.groups[&GroupId(group)];
            assert!(state.last.index >= Index(acked), "{acked} was acknowledged: {state:?}");
            assert!(state.hard_state.commit <= state.last.index, "{state:?}");
            check(&log.wal().reader(), group, &vec![1; state.last.index.0 as usize], 700);
        }
        before = acked;
        // The groups may differ by one append. The next round continues from their common index.
        let last = found.groups.values().map(|group| group.last.index).min().unwrap();
        align_groups(log, last);
    }
}

/// Truncates all groups to the same last index by overwriting the entry there.
fn align_groups(mut log: Driver, last: Index) {
    for group in 1..=GROUPS {
        let entries = [entry(group, 1, last.0, 700)];
        log.append_durably(GroupId(group), Some(hard(1, 1, last.0)), &entries);
    }
    log.close().unwrap();
}
