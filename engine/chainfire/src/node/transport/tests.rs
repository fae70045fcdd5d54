//! Tests of buffer ownership, the floor and backlog limits on peer connections.

use net::Outbox;
use raft_core::{AppendEntries, EntryKind, Index, LogId, Term};
use tokio::task::{LocalSet, yield_now};

use super::*;
use crate::node::rpc::{Proposal, Rejection};

async fn transport(node: u64) -> (Transport, mpsc::Receiver<Inbound>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let identity = Identity { node: NodeId(node), ..Identity::default() };
    let identity = Identity { incarnation: 1, ..identity };
    Transport::open(&identity, crate::node::cluster::founded(&identity), GroupId(1), None, listener)
}

/// Connects node 1 to a node 2 that does only the handshake. Returns node 1, its events, node 2's
/// end of the connection, and the rest of node 2, which the test must keep.
async fn connect_to_manual_peer() -> (Transport, mpsc::Receiver<Inbound>, PeerStream, impl Sized) {
    let ((one, mut inbound), (other, other_inbound)) = (transport(1).await, transport(2).await);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    one.set_peer_address(NodeId(2), address);
    other.set_peer_address(NodeId(1), address);
    let (stream, _) = listener.accept().await.unwrap();
    let (_, mut peer) = accept_handshake(&other.0, stream).await.unwrap().unwrap();
    peer.try_flush().unwrap();
    assert!(matches!(inbound.recv().await, Some(Inbound::Reset(NodeId(2)))));
    (one, inbound, peer, (other, other_inbound, listener))
}

#[tokio::test]
async fn commands_do_not_pin_the_receive_buffer() {
    let steps = async {
        let (transport, mut inbound) = transport(1).await;
        let (data, kind) = (Bytes::from_static(b"set x"), EntryKind::Normal);
        let entry = |at| Entry { id: LogId::new(Term(1), Index(at)), kind, data: data.clone() };
        let entries = vec![entry(1), entry(2)].into();
        let (term, prev, commit) = (Term(1), LogId::default(), Index(0));
        let append = Message::AppendEntries(AppendEntries { term, prev, commit, entries });
        let (mut rpc, mut wire) = (Vec::new(), Vec::new());
        for request_id in 1..=2 {
            let proposal = Proposal::Command(data.clone());
            Rpc::Propose { request_id, proposal }.encode(&mut rpc);
        }
        Bulk::Note(rpc.into()).seal_into(&mut wire);
        let mut outbox = Outbox::new(OutboxLimits::default());
        outbox.push(GroupId(1), &append);
        outbox.seal_into(&mut wire);
        let mut inbox = Inbox::new();
        inbox.feed(&wire);
        dispatch(&transport.0, NodeId(2), &mut inbox, &mut BytesMut::new()).await.unwrap();
        let mut commands = Vec::new();
        while let Ok(event) = inbound.try_recv() {
            match event {
                Inbound::Rpc(_, Rpc::Propose { proposal, .. }) => {
                    let Proposal::Command(command) = proposal else { panic!("{proposal:?}") };
                    commands.push(command);
                }
                Inbound::Message(_, Message::AppendEntries(append)) => {
                    commands.extend(append.entries.iter().map(|entry| entry.data.clone()));
                }
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(commands, vec![data; 4]);
        assert!(commands.iter().all(Bytes::is_unique));
    };
    LocalSet::new().run_until(steps).await;
}

#[tokio::test]
async fn a_dialer_of_release_0_1_2_is_refused_with_the_remedy() {
    let steps = async {
        let (two, _inbound) = transport(2).await;
        two.set_peer_names(NodeId(1), Vec::new());
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut dialer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut hello = Vec::new();
        net::encode_hello(&Hello { node: NodeId(1), features: 0x8205, ..two.0.own }, &mut hello);
        io::Write::write_all(&mut dialer, &hello).unwrap();
        listener.set_nonblocking(true).unwrap();
        let (stream, _) = TcpListener::from_std(listener).unwrap().accept().await.unwrap();
        let error = accept_handshake(&two.0, stream).await.err().unwrap().to_string();
        assert!(error.contains("upgrade node by node to 0.1.4 first"), "{error}");
    };
    LocalSet::new().run_until(steps).await;
}

#[tokio::test]
async fn peer_that_stops_reading_is_disconnected() {
    let steps = async {
        let (one, mut inbound, _stalled, _other) = connect_to_manual_peer().await;
        let proposal = Proposal::Command(vec![0; 4 << 20].into());
        let long = Rpc::Propose { request_id: 1, proposal };
        for _ in 0..2 * RPC_BACKLOG_BYTES_MAX / (4 << 20) {
            one.send_rpc(NodeId(2), &long);
            one.flush();
            yield_now().await;
        }
        assert!(!one.is_up(NodeId(2)));
        assert!(matches!(inbound.recv().await, Some(Inbound::Reset(NodeId(2)))));
    };
    LocalSet::new().run_until(steps).await;
}

#[tokio::test]
async fn only_a_proposal_that_was_not_written_is_rejected_when_the_peer_closes() {
    let steps = async {
        let (one, mut inbound, leader, _other) = connect_to_manual_peer().await;
        let propose = |request_id| {
            let proposal = Proposal::Command("x".into());
            assert!(one.send_rpc(NodeId(2), &Rpc::Propose { request_id, proposal }));
            one.flush();
        };
        propose(1);
        while !one.0.connections.borrow()[&NodeId(2)].rpc.borrow().is_empty() {
            yield_now().await;
        }
        // The connection's task does not run between the close and the proposal.
        let socket = leader.into_socket();
        let socket = socket2::SockRef::from(&socket);
        socket.shutdown(std::net::Shutdown::Write).unwrap();
        propose(2);
        let rejected = Rpc::Rejected { request_id: 2, reason: Rejection::Retry };
        let event = inbound.recv().await.unwrap();
        assert!(matches!(&event, Inbound::Rpc(_, rpc) if *rpc == rejected), "{event:?}");
        assert!(matches!(inbound.recv().await, Some(Inbound::Reset(NodeId(2)))));
    };
    LocalSet::new().run_until(steps).await;
}
