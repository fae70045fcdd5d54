//! redis-rs with Sentinel: reads from a replica, kills the master, and must write again. Takes the
//! Sentinel ports.

use std::process::Command;
use std::time::Duration;

use redis::sentinel::Sentinel;
use redis::{Commands, InfoDict, RedisResult};

/// Sets a key, and returns the process ID of the master.
fn write(sentinel: &mut Sentinel, value: u32) -> RedisResult<String> {
    let mut master = sentinel.master_for("mymaster", None)?.get_connection()?;
    master.set::<_, _, ()>("a", value)?;
    let info: InfoDict = redis::cmd("INFO").query(&mut master)?;
    Ok(info.get("process_id").expect("INFO has a process ID"))
}

fn read(sentinel: &mut Sentinel) -> RedisResult<u32> {
    sentinel.replica_for("mymaster", None)?.get_connection()?.get("a")
}

fn main() -> RedisResult<()> {
    let urls = std::env::args().skip(1).map(|port| format!("redis://127.0.0.1:{port}"));
    let mut sentinel = Sentinel::build(urls.collect())?;
    let pid = write(&mut sentinel, 1)?;
    assert_eq!(read(&mut sentinel)?, 1);
    assert!(Command::new("kill").args(["-9", &pid]).status()?.success());
    let has_moved = (0..100).any(|_| {
        std::thread::sleep(Duration::from_millis(100));
        write(&mut sentinel, 2).is_ok_and(|other| other != pid)
    });
    assert!(has_moved, "the client has not moved within 10 s");
    assert_eq!(read(&mut sentinel)?, 2);
    Ok(())
}
