//! The socket adapter over real loopback connections.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use bytes::Buf;
use net::{SocketEvent, SocketId, SocketLimits, Sockets};

use crate::common::{Driver, pattern, tcp_pair};

/// Sends the received bytes back.
fn echo(sockets: &mut Sockets, id: SocketId) {
    let input = std::mem::take(sockets.input(id).unwrap());
    sockets.output(id).unwrap().extend_from_slice(&input);
    let rest = sockets.input(id).unwrap();
    *rest = input;
    rest.clear();
}

#[test]
fn many_connections_are_echoed() {
    const CONNECTIONS: usize = 200;
    const ROUNDS: usize = 50;
    // The small queue overflows constantly, and there are far fewer buffers than connections.
    let limits = SocketLimits { recv_buffers: 8, ..SocketLimits::default() };
    let mut driver = Driver::with(limits, 16);
    let (listener, addr) = driver.listen();
    let clients = thread::spawn(move || {
        let mut streams: Vec<_> =
            (0..CONNECTIONS).map(|_| TcpStream::connect(addr).unwrap()).collect();
        for round in 0..ROUNDS {
            let message = |i: usize| pattern(1 + (i * 37 + round * 101) % 3000);
            for (i, stream) in streams.iter_mut().enumerate() {
                stream.write_all(&message(i)).unwrap();
            }
            for (i, stream) in streams.iter_mut().enumerate() {
                let mut answer = vec![0; message(i).len()];
                stream.read_exact(&mut answer).unwrap();
                assert_eq!(answer, message(i));
            }
        }
    });
    let mut closed = 0;
    driver.until(|sockets, event| {
        match event {
            SocketEvent::Accepted { fd, .. } => {
                let id = sockets.adopt(fd);
                sockets.share(id);
            }
            SocketEvent::Received { id } => echo(sockets, id),
            SocketEvent::Closed { error, .. } => {
                assert!(error.is_none(), "{error:?}");
                closed += 1;
            }
            SocketEvent::Sent { .. } => {}
            other => panic!("{other:?}"),
        }
        closed == CONNECTIONS
    });
    clients.join().unwrap();
    driver.finish(&[listener]);
}

#[test]
fn starved_sockets_get_buffers_first() {
    const BUFFERS: u16 = 4;
    let limits =
        SocketLimits { recv_buffers: BUFFERS, recv_bytes: 1024, ..SocketLimits::default() };
    let mut driver = Driver::with(limits, 64);
    let mut greedy: Vec<_> = (0..BUFFERS).map(|_| driver.pair()).collect();
    for (id, there) in &mut greedy {
        driver.sockets.share(*id);
        there.set_nonblocking(true).unwrap();
        while there.write(&pattern(64 << 10)).is_ok() {}
    }
    let (light, mut there) = driver.pair();
    driver.sockets.share(light);
    there.write_all(b"x").unwrap();
    let (mut turns, mut is_received) = (0, false);
    while !is_received {
        turns += 1;
        assert!(turns < 100, "the busy sockets starve the light one");
        for event in driver.turn(Duration::from_millis(50)) {
            let SocketEvent::Received { id } = event else { continue };
            driver.sockets.input(id).unwrap().clear();
            is_received |= id == light;
        }
        for (_, there) in &mut greedy {
            let _ = there.write(&pattern(64 << 10));
        }
    }
    let all: Vec<_> = greedy.iter().map(|(id, _)| *id).chain([light]).collect();
    driver.finish(&all);
}

#[test]
fn a_hundred_mebibytes_pass_both_ways_at_once() {
    const BYTES: usize = 100 << 20;
    let mut driver = Driver::new();
    let (listener, addr) = driver.listen();
    let dialer = driver.sockets.connect(addr);
    let data = pattern(BYTES);
    let mut queued = BTreeMap::new();
    let mut got: BTreeMap<SocketId, usize> = BTreeMap::new();
    let mut acceptor = None;
    driver.until(|sockets, event| {
        let id = match event {
            SocketEvent::Accepted { fd, .. } => {
                let id = sockets.adopt(fd);
                acceptor = Some(id);
                id
            }
            SocketEvent::Connected { id } | SocketEvent::Sent { id } => id,
            SocketEvent::Received { id } => {
                let input = sockets.input(id).unwrap();
                let at = got.entry(id).or_default();
                assert!(input[..] == data[*at..*at + input.len()], "the received bytes differ");
                *at += input.len();
                input.clear();
                id
            }
            other => panic!("{other:?}"),
        };
        // Keep about 1 MiB queued in each direction, as an outbox would.
        let at = queued.entry(id).or_insert(0);
        while *at < BYTES && sockets.pending_output(id) < 1 << 20 {
            let chunk = (BYTES - *at).min(300_001);
            sockets.output(id).unwrap().extend_from_slice(&data[*at..*at + chunk]);
            *at += chunk;
        }
        got.len() == 2 && got.values().all(|bytes| *bytes == BYTES)
    });
    assert_eq!(driver.sockets.pending_output(dialer), 0);
    driver.finish(&[listener, dialer, acceptor.unwrap()]);
}

#[test]
fn a_paused_socket_pushes_back_on_its_peer() {
    let mut driver = Driver::new();
    let (id, mut there) = driver.pair();
    driver.sockets.pause(id, true);
    there.set_nonblocking(true).unwrap();
    let chunk = pattern(64 << 10);
    let (mut written, mut idle_rounds) = (0, 0);
    // Fill the kernel buffers on both ends, which may grow as they fill.
    while idle_rounds < 20 {
        driver.expect_silence(Duration::from_millis(5));
        idle_rounds += 1;
        while let Ok(bytes) = there.write(&chunk[written % chunk.len()..]) {
            written += bytes;
            idle_rounds = 0;
            assert!(written < 256 << 20, "there is no backpressure");
        }
    }

    driver.sockets.pause(id, false);
    let mut got = 0;
    driver.until(|sockets, event| {
        let SocketEvent::Received { id } = event else { panic!("{event:?}") };
        let input = sockets.input(id).unwrap();
        for byte in input.iter() {
            assert_eq!(*byte, chunk[got % chunk.len()]);
            got += 1;
        }
        input.clear();
        got == written
    });
    driver.finish(&[id]);
}

#[test]
fn unread_input_is_bounded() {
    const INPUT_BYTES_MAX: usize = 100_000;
    let limits = SocketLimits { input_bytes_max: INPUT_BYTES_MAX, ..SocketLimits::default() };
    let mut driver = Driver::with(limits, 64);
    let (id, mut there) = driver.pair();
    let data = pattern(4 << 20);
    let sent = data.clone();
    let writer = thread::spawn(move || {
        there.write_all(&sent).unwrap();
        there
    });
    let bytes_max = INPUT_BYTES_MAX + limits.recv_bytes;
    driver.until(|sockets, _| sockets.input(id).unwrap().len() >= INPUT_BYTES_MAX);
    driver.expect_silence(Duration::from_millis(50));
    assert!(driver.sockets.input(id).unwrap().len() <= bytes_max);
    // Consuming input in small parts resumes receiving, without an event to trigger it.
    let mut got = Vec::new();
    while got.len() < data.len() {
        let input = driver.sockets.input(id).unwrap();
        let part = input.len().min(30_000);
        got.extend_from_slice(&input[..part]);
        input.advance(part);
        driver.turn(Duration::from_millis(10));
        assert!(driver.sockets.input(id).unwrap().len() <= bytes_max);
    }
    assert!(got == data, "the received bytes differ");
    let _peer = writer.join().unwrap();
    driver.finish(&[id]);
}

#[test]
fn a_socket_moves_to_another_ring_while_it_receives() {
    let mut driver = Driver::new();
    let (id, mut there) = driver.pair();
    there.write_all(b"hello").unwrap();
    driver.until(|_, event| matches!(event, SocketEvent::Received { .. }));
    driver.sockets.output(id).unwrap().extend_from_slice(b"answer");
    driver.turn(Duration::ZERO);
    assert_eq!(driver.sockets.input(id).unwrap().split_to(2)[..], b"he"[..]);
    // The receive is armed again.
    assert!(driver.sockets.in_flight() > 0);
    assert!(driver.sockets.release(id));
    assert!(!driver.sockets.release(id));
    assert!(driver.sockets.output(id).is_none());
    let mut released = None;
    driver.until(|_, event| match event {
        SocketEvent::Released { id: gone, fd, input, .. } => {
            assert_eq!((gone, &input[..]), (id, &b"llo"[..]));
            released = Some(fd);
            true
        }
        SocketEvent::Sent { .. } => false,
        other => panic!("{other:?}"),
    });
    assert!(driver.sockets.is_empty());
    driver.finish(&[]);

    there.write_all(b" again").unwrap();
    let fd = released.unwrap();
    thread::spawn(move || {
        let mut driver = Driver::new();
        let id = driver.sockets.adopt(fd);
        driver.until(|sockets, _| &sockets.input(id).unwrap()[..] == b" again");
        driver.sockets.output(id).unwrap().extend_from_slice(b" from here");
        driver.sockets.close(id, true);
        driver.until_closed(id);
        driver.finish(&[]);
    })
    .join()
    .unwrap();
    let mut answer = String::new();
    there.read_to_string(&mut answer).unwrap();
    assert_eq!(answer, "answer from here");
}

/// The peer writes continuously while its connection moves between two rings.
#[test]
fn no_byte_is_lost_while_a_busy_socket_changes_rings() {
    let data = pattern(8 << 20);
    let (here, mut there) = tcp_pair();
    let sent = data.clone();
    let writer = thread::spawn(move || there.write_all(&sent).unwrap());
    let mut drivers = [Driver::new(), Driver::new()];
    let mut got = Vec::new();
    let mut fd = Some(here.into());
    let mut moves = 0;
    while let Some(owned) = fd.take() {
        let driver = &mut drivers[moves % 2];
        let id = driver.sockets.adopt(owned);
        let mut received = 0;
        driver.until(|sockets, event| match event {
            SocketEvent::Received { .. } => {
                got.append(&mut sockets.input(id).unwrap().split().to_vec());
                received += 1;
                if received == 3 {
                    sockets.release(id);
                }
                false
            }
            SocketEvent::Released { fd: owned, input, .. } => {
                got.extend_from_slice(&input);
                fd = Some(owned);
                true
            }
            SocketEvent::Closed { error: None, .. } => true,
            other => panic!("{other:?}"),
        });
        moves += 1;
    }
    writer.join().unwrap();
    assert!(got == data, "the received bytes differ");
    assert!(moves > 10, "it moved {moves} times");
    for driver in drivers {
        driver.finish(&[]);
    }
}

#[test]
fn a_paused_socket_is_released_without_a_completion_of_its_own() {
    let mut driver = Driver::new();
    let (id, _there) = driver.pair();
    driver.sockets.pause(id, true);
    driver.turn(Duration::ZERO);
    assert_eq!(driver.sockets.in_flight(), 0);
    assert!(driver.sockets.release(id));
    driver.until(|_, event| matches!(event, SocketEvent::Released { .. }));
    driver.finish(&[]);
}
