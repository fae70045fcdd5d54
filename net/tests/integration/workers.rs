//! io_uring worker threads.

use net::SocketEvent;

use crate::common::{Driver, pattern, spawn_reader, tcp_pair};

/// The number of io_uring worker threads, which run operations that block.
fn workers() -> usize {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap();
    let names =
        tasks.filter_map(|task| std::fs::read_to_string(task.unwrap().path().join("comm")).ok());
    names.filter(|name| name.starts_with("iou-wrk")).count()
}

/// A send that keeps finding the peer's window closed must not go to a worker thread. That would
/// cost a thread per slow reader, which may keep the connection open until the ring is next
/// entered.
#[test]
fn a_slow_reader_needs_no_worker_thread() {
    if test_support::ran_in_own_process() {
        return;
    }
    let mut driver = Driver::new();
    let (here, there) = tcp_pair();
    socket2::SockRef::from(&here).set_send_buffer_size(64 << 10).unwrap();
    let id = driver.sockets.adopt(here.into());
    let data = pattern(32 << 20);
    driver.sockets.output(id).unwrap().extend_from_slice(&data);
    driver.sockets.close(id, true);
    let reader = spawn_reader(there);
    driver.until(|_, event| matches!(event, SocketEvent::Closed { error: None, .. }));
    // An idle worker stays for seconds, so any that was used is still there.
    assert_eq!(workers(), 0);
    assert!(reader.join().unwrap() == data, "the received bytes differ");
    driver.finish(&[]);
}
