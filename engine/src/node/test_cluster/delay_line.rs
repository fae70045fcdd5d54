//! Copies one direction of a TCP connection with a delay.
//!
//! The relays of the crate `test-support` include this file, so it uses only `std`.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::Instant;

/// The size and the number of the reads that a line holds, before the sender must wait.
pub(super) struct Capacity {
    pub(super) read_bytes: usize,
    pub(super) reads: usize,
}

/// Copies until either socket fails or `source` ends. It then closes `sink`, which also ends the
/// opposite direction.
///
/// `schedule` gets the size of each read as it arrives, and returns its time of delivery, or `None`
/// for no delay. `admit` is called at that time, and may block. Both see the end as 0 bytes.
pub(super) fn copy(
    mut source: &TcpStream,
    sink: &TcpStream,
    capacity: &Capacity,
    mut schedule: impl FnMut(usize) -> Option<Instant>,
    admit: impl Fn(usize) + Sync,
) {
    let deliver = |data: &[u8]| {
        admit(data.len());
        let is_open = !data.is_empty() && { sink }.write_all(data).is_ok();
        if !is_open {
            // Fails if the connection was reset.
            let _ = sink.shutdown(Shutdown::Both);
        }
        is_open
    };
    let mut buffer = vec![0; capacity.read_bytes];
    thread::scope(|scope| {
        // From the first delay on, a second thread writes, so that the delays of reads overlap.
        let mut queue = None;
        loop {
            let bytes = match source.read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                read => read.unwrap_or(0),
            };
            let (data, due) = (&buffer[..bytes], schedule(bytes));
            if due.is_some() && queue.is_none() {
                let (sender, receiver) = mpsc::sync_channel::<(Instant, Vec<u8>)>(capacity.reads);
                scope.spawn(move || {
                    for (due, data) in receiver {
                        thread::sleep(due.saturating_duration_since(Instant::now()));
                        if !deliver(&data) {
                            break;
                        }
                    }
                });
                queue = Some(sender);
            }
            let is_open = match &queue {
                None => deliver(data),
                Some(queue) => queue.send((due.unwrap_or_else(Instant::now), data.into())).is_ok(),
            };
            if bytes == 0 || !is_open {
                break;
            }
        }
    });
}
