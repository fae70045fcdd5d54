//! Connection wakers and timers, and node messages.

use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use engine::{
    ConnectionWaker, Engine, EngineConfig, GroupId, Messenger, NodeId, Outcome, Protocol,
    ProtocolContext, Ticket,
};
use test_support::wait::{TIMEOUT, wait_for};
use test_support::{connect, temp_dir};

use super::{bank, builder, config, nodes, pattern, reply};

/// Echoes its input, but pauses after `w` until its waker is called, and after `t` for 5 ms.
struct Sleeper {
    wakers: Sender<ConnectionWaker>,
    is_waiting: bool,
}

impl Protocol for Sleeper {
    fn on_bytes(&mut self, input: &mut BytesMut, context: &mut ProtocolContext<'_>) {
        while !self.is_waiting && !input.is_empty() {
            let byte = input.get_u8();
            self.is_waiting = b"wt".contains(&byte);
            match byte {
                b'w' => self.wakers.send(context.waker()).unwrap(),
                b't' => {
                    context.wake_after(10 * TIMEOUT);
                    context.wake_after(Duration::from_millis(5));
                }
                _ => context.output().push(byte),
            }
        }
        if self.is_waiting {
            context.hold();
        }
    }

    fn on_outcome(&mut self, _: Ticket, _: Outcome, _: &mut ProtocolContext<'_>) {
        unreachable!("nothing is submitted");
    }

    fn on_wake(&mut self, context: &mut ProtocolContext<'_>) {
        self.is_waiting = false;
        context.output().push(b'!');
    }
}

#[test]
fn a_paused_connection_wakes_and_notices_a_closed_client() {
    let (dir, nodes, (sender, wakers)) = (temp_dir(), nodes(1), channel());
    let engine = Engine::builder(config(1, &nodes, &[&[1]], dir.path()))
        .state_machine(|group| Box::new(bank::Account::new(NodeId(1), group)))
        .protocol(move |_| Box::new(Sleeper { wakers: sender.clone(), is_waiting: false }))
        .start()
        .unwrap();
    let mut client = connect(nodes[0].client_addr.unwrap());
    client.write_all(b"awbtcwd").unwrap();
    let waker = wakers.recv_timeout(TIMEOUT).unwrap();
    let mut echo = [0; 5];
    waker.wake();
    client.read_exact(&mut echo).unwrap();
    assert_eq!(&echo, b"a!b!c");

    // More input arrives while the connection is paused, and the end of the stream after it.
    client.write_all(&[b'x'; 100_000]).unwrap();
    drop(client);
    let view = engine.view();
    wait_for("the connection is dropped", || {
        view.shards().iter().all(|shard| shard.connections.read() == 0)
    });
    waker.wake();
    assert!(engine.is_running());
}

struct Node {
    engine: Engine,
    messenger: Messenger,
    received: Receiver<(NodeId, Vec<u8>)>,
}

fn start(config: EngineConfig) -> Node {
    let (messenger, (sender, received)) = (Messenger::default(), channel());
    let engine = builder(config)
        .node_messages(messenger.clone(), move |from, bytes| {
            drop(sender.send((from, bytes.into())))
        })
        .start()
        .unwrap();
    Node { engine, messenger, received }
}

#[test]
fn node_messages_arrive_in_order_and_only_at_nodes_that_accept_them() {
    let (dir, nodes) = (temp_dir(), nodes(3));
    let config =
        |node, shards| EngineConfig { shards, ..config(node, &nodes, &[&[1]], dir.path()) };
    let (first, second, without) =
        (start(config(1, 2)), start(config(2, 1)), super::start(config(3, 1)));
    wait_for("the nodes are connected", || {
        first.messenger.peers() == [NodeId(2)] && first.engine.view().is_connected(NodeId(3))
    });
    let messages = [0, 1, 3 << 20, 100, 200_000].map(|length| Bytes::from(pattern(length)));
    for (to, node) in [(NodeId(1), &first), (NodeId(2), &second)] {
        assert!(messages.iter().all(|message| first.messenger.send(to, message.clone())));
        for message in &messages {
            assert!(node.received.recv_timeout(TIMEOUT).unwrap() == (NodeId(1), message.to_vec()));
        }
    }
    assert!(!first.messenger.send(NodeId(3), Bytes::new()));
    assert!(!first.messenger.send(NodeId(2), vec![0; Messenger::MESSAGE_BYTES_MAX + 1].into()));
    assert!(without.view().shards().iter().all(|shard| shard.peers_refused.read() == 0));

    drop(second);
    wait_for("the peer is unreachable", || !first.messenger.send(NodeId(2), "old".into()));
    let second = start(config(2, 1));
    wait_for("the peer is back", || first.messenger.send(NodeId(2), "new".into()));
    assert_eq!(second.received.recv_timeout(TIMEOUT).unwrap().1, b"new");
}

#[test]
fn a_peer_that_does_not_read_costs_bounded_memory() {
    let (dir, nodes) = (temp_dir(), nodes(2));
    let node = start(EngineConfig { shards: 1, ..config(2, &nodes, &[&[2]], dir.path()) });
    let _peer = super::mock_peer::Peer::connect(&node.engine);
    wait_for("the peer is connected", || node.messenger.peers() == [NodeId(1)]);
    let (message, mut accepted) = (Bytes::from(vec![0; 1 << 20]), 0);
    for _ in 0..200 {
        accepted += usize::from(node.messenger.send(NodeId(1), message.clone()));
        assert!(node.messenger.backlog_bytes() <= Messenger::QUEUE_BYTES_MAX);
        std::thread::sleep(Duration::from_millis(1));
    }
    assert!(accepted < 100, "{accepted} MiB were accepted");
    assert!(node.messenger.dropped() > 100);
}

#[test]
fn a_slow_handler_leaves_the_shard_time_for_requests() {
    const COUNT: usize = 20_000;
    let (dir, nodes) = (temp_dir(), nodes(2));
    let config = |node| EngineConfig { shards: 1, ..config(node, &nodes, &[&[2]], dir.path()) };
    let (sender, handled) = (start(config(1)), Arc::new(AtomicUsize::new(0)));
    let counter = Arc::clone(&handled);
    let receiver = builder(config(2))
        .node_messages(Messenger::default(), move |_, _| {
            counter.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(Duration::from_millis(1));
        })
        .start()
        .unwrap();
    let request = || reply(receiver.client().forwarding().read(GroupId(1), vec![bank::POSITION]));
    request();
    wait_for("the peer is connected", || sender.messenger.peers() == [NodeId(2)]);
    assert!((0..COUNT).all(|_| sender.messenger.send(NodeId(2), Bytes::new())));
    // A shard that handles all it has received would serve one of these only afterwards.
    while handled.load(Ordering::Relaxed) < 200 {
        let before = handled.load(Ordering::Relaxed);
        request();
        assert!(handled.load(Ordering::Relaxed) - before < COUNT / 4);
    }
}
