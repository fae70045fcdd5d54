//! Freed memory returns to the system.

use test_support::process::memory_bytes;
use test_support::resp::command;
use test_support::settings::scaled;

use super::*;

#[test]
fn the_memory_of_scattered_deletions_returns_to_the_system() {
    const VALUE_BYTES: usize = 4000;
    let (site, http) = (Site::new(), ports::address());
    let settings = format!("http = '{http}'\nsnapshot_log_bytes = 10000000000");
    let node = site.start(flaredb(), &settings);
    let used = || memory_bytes(node.pid(), "RssAnon:");
    let (empty, batches) = (used(), scaled(300usize));
    // Even batches are strings, and odd ones fields of a hash.
    let (mut connection, mut deletions) = (site.connect(), Vec::new());
    let names = |batch: usize| (0..100).map(move |number| format!("{{k}}{batch}.{number}"));
    let value = |name: &str| format!("{name:x<VALUE_BYTES$}");
    for batch in 0..batches {
        let (set, delete): (&[&str], &[&str]) =
            if batch % 2 == 0 { (&["MSET"], &["DEL"]) } else { (&["HSET", "h"], &["HDEL", "h"]) };
        let pairs = Vec::from_iter(names(batch).flat_map(|name| [name.clone(), value(&name)]));
        let words = Vec::from_iter(set.iter().copied().chain(pairs.iter().map(String::as_str)));
        connection.retry(&words);
        let doomed = Vec::from_iter(names(batch).filter(|name| !name.ends_with('0')));
        let words = delete.iter().copied().chain(doomed.iter().map(String::as_str));
        deletions.extend(command(&Vec::from_iter(words)));
    }
    connection.send(&deletions).unwrap();
    (0..batches).for_each(|_| assert_eq!(connection.receive().unwrap(), Reply::Integer(90)));

    let kept = (batches * 10 * VALUE_BYTES) as u64;
    wait_for("the memory is returned", || match used() {
        now if now < empty + 2 * kept + (48 << 20) => Ok(()),
        now => Err(format!("{} MiB for {} MiB of data", now >> 20, kept >> 20)),
    });
    for batch in 0..batches {
        let name = format!("{{k}}{batch}.50");
        let read: &[&str] = if batch % 2 == 0 { &["GET", &name] } else { &["HGET", "h", &name] };
        assert_eq!(connection.call(read).unwrap().text(), value(&name));
    }
    shows(&run(flaredb().args(["status", "--at", &http.to_string()])).1, "resident");
}
