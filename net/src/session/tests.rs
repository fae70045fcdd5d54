use proptest::prelude::*;

use super::*;

fn hello(node: u64) -> Hello {
    Hello {
        protocol_version: PROTOCOL_VERSION,
        cluster_id: 0xC0FFEE,
        node: NodeId(node),
        incarnation: 10,
        shard: 1,
        shards: 4,
        features: 0,
        command_version: 0,
        key_groups: 0,
    }
}

fn peers() -> Peers {
    let mut peers = Peers::new([NodeId(1), NodeId(2), NodeId(3)]);
    peers.observe(&hello(1));
    peers
}

fn encoded(hello: &Hello) -> BytesMut {
    let mut out = Vec::new();
    encode_hello(hello, &mut out);
    BytesMut::from(&out[..])
}

/// The result of node 2 accepting node 1's hello, modified by `change`.
fn accept(change: impl FnOnce(&mut Hello)) -> Result<Hello, Refusal> {
    let mut theirs = hello(1);
    change(&mut theirs);
    let theirs = read_hello(&mut encoded(&theirs))?.unwrap();
    validate(&theirs, &Hello { shard: 0, ..hello(2) }, &peers())?;
    Ok(theirs)
}

/// The result of node 1 dialing and receiving node 2's hello, modified by `change`.
fn dial(change: impl FnOnce(&mut Hello)) -> Result<SessionEvent, Refusal> {
    let mut theirs = hello(2);
    change(&mut theirs);
    let mut session = Session::dial(hello(1), NodeId(2)).not_before(10);
    let event = session.on_bytes(&mut encoded(&theirs), &mut Vec::new());
    if event.is_err() {
        assert_eq!(session.on_bytes(&mut encoded(&hello(2)), &mut Vec::new()), event);
    }
    event
}

#[test]
fn the_handshake_completes_byte_by_byte() {
    let mut dialer = Session::dial(hello(1), NodeId(2));
    let acceptor = Hello { shard: 0, ..hello(2) };
    let (mut to_acceptor, mut to_dialer) = (Vec::new(), Vec::new());
    let mut input = BytesMut::new();
    assert_eq!(dialer.on_bytes(&mut input, &mut to_acceptor), Ok(SessionEvent::Waiting));
    assert_eq!(dialer.on_bytes(&mut input, &mut to_acceptor), Ok(SessionEvent::Waiting));
    assert_eq!(to_acceptor.len(), HELLO_BYTES);

    for (at, byte) in to_acceptor.iter().enumerate() {
        input.extend_from_slice(&[*byte]);
        let is_whole = at + 1 == HELLO_BYTES;
        assert_eq!(read_hello(&mut input), Ok(is_whole.then(|| hello(1))));
    }
    assert_eq!(validate(&hello(1), &acceptor, &peers()), Ok(()));
    encode_hello(&acceptor.answer_to(&hello(1)), &mut to_dialer);
    // The reply names the dialer's shard, not the shard the listener runs on.
    assert_eq!(to_dialer[..], encoded(&hello(2))[..]);
    to_dialer.extend_from_slice(b"frames");

    let (last, rest) = (HELLO_BYTES - 1, b"frames");
    for byte in &to_dialer[..last] {
        input.extend_from_slice(&[*byte]);
        let event = dialer.on_bytes(&mut input, &mut Vec::new());
        assert_eq!(event, Ok(SessionEvent::Waiting));
    }
    input.extend_from_slice(&to_dialer[last..]);
    let event = dialer.on_bytes(&mut input, &mut Vec::new());
    assert_eq!(event, Ok(SessionEvent::Established(hello(2))));
    assert_eq!(&input[..], rest, "what follows the answer is frames");
}

#[test]
fn the_acceptor_names_every_fault() {
    assert_eq!(accept(|_| ()), Ok(hello(1)));
    assert_eq!(
        accept(|h| h.protocol_version = 9),
        Err(Refusal::Version { theirs: 9, ours: PROTOCOL_VERSION })
    );
    assert_eq!(accept(|h| h.cluster_id = 7), Err(Refusal::Cluster { theirs: 7, ours: 0xC0FFEE }));
    assert_eq!(accept(|h| h.node = NodeId(9)), Err(Refusal::UnknownNode { node: NodeId(9) }));
    assert_eq!(accept(|h| h.node = NodeId(0)), Err(Refusal::UnknownNode { node: NodeId(0) }));
    assert_eq!(accept(|h| h.node = NodeId(2)), Err(Refusal::SelfConnection { node: NodeId(2) }));
    assert_eq!(accept(|h| h.node = NodeId(3)), Err(Refusal::Direction { node: NodeId(3) }));
    assert_eq!(
        accept(|h| h.incarnation = 9),
        Err(Refusal::OldIncarnation { node: NodeId(1), theirs: 9, known: 10 })
    );
    assert!(accept(|h| h.incarnation = 11).is_ok());
    assert_eq!(accept(|h| h.shards = 257), Err(Refusal::ShardCount { theirs: 257, ours: 4 }));
    assert_eq!(accept(|h| h.shard = 4), Err(Refusal::Shard { theirs: 4, shards: 4 }));
    assert!(accept(|h| h.features = u32::MAX).is_ok());
    assert!(accept(|h| h.key_groups = 6).is_ok(), "one side does not say");
    let (theirs, ours) = (Hello { key_groups: 6, ..hello(1) }, Hello { key_groups: 8, ..hello(2) });
    let differ = Refusal::KeyGroups { theirs: 6, ours: 8 };
    assert_eq!(validate(&theirs, &ours, &Peers::default()), Err(differ));
}

#[test]
fn the_dialer_names_every_fault() {
    assert_eq!(dial(|_| ()), Ok(SessionEvent::Established(hello(2))));
    assert_eq!(
        dial(|h| h.protocol_version = 0),
        Err(Refusal::Version { theirs: 0, ours: PROTOCOL_VERSION })
    );
    assert_eq!(dial(|h| h.cluster_id = 7), Err(Refusal::Cluster { theirs: 7, ours: 0xC0FFEE }));
    assert_eq!(
        dial(|h| h.node = NodeId(3)),
        Err(Refusal::WrongNode { expected: NodeId(2), theirs: NodeId(3) })
    );
    assert_eq!(dial(|h| h.node = NodeId(1)), Err(Refusal::SelfConnection { node: NodeId(1) }));
    assert_eq!(
        dial(|h| h.incarnation = 9),
        Err(Refusal::OldIncarnation { node: NodeId(2), theirs: 9, known: 10 })
    );
    assert_eq!(dial(|h| h.shards = 257), Err(Refusal::ShardCount { theirs: 257, ours: 4 }));
    assert_eq!(dial(|h| h.shard = 2), Err(Refusal::Shard { theirs: 2, shards: 4 }));
}

#[test]
fn garbage_is_detected_by_its_first_byte_or_its_length() {
    for garbage in [&b"G"[..], b"GET / HTTP/1.1", b"FLRHELLX", &[0; 64]] {
        assert_eq!(read_hello(&mut BytesMut::from(garbage)), Err(Refusal::NotOurs));
    }
    let mut more = encoded(&hello(1));
    more.extend_from_slice(b"x");
    assert_eq!(read_hello(&mut more), Err(Refusal::NotOurs));
    assert_eq!(read_hello(&mut BytesMut::new()), Ok(None));
}

#[test]
fn every_changed_byte_of_a_hello_is_detected() {
    let whole = encoded(&hello(1));
    for at in 0..whole.len() {
        let mut bytes = whole.clone();
        bytes[at] ^= 0x10;
        let refusal = read_hello(&mut bytes).unwrap_err();
        if (8..12).contains(&at) {
            assert!(matches!(refusal, Refusal::Version { .. }), "byte {at}: {refusal}");
        } else {
            assert_eq!(refusal, Refusal::NotOurs, "byte {at}");
        }
    }
}

/// The example in PROTOCOL.md.
#[test]
fn the_bytes_of_a_hello_do_not_change() {
    let hello = Hello { features: 5, ..hello(1) };
    #[rustfmt::skip]
    let golden = [
        b'F', b'L', b'R', b'H', b'E', b'L', b'L', b'O',  2, 0, 0, 0,  0x31, 0xD3, 0xCB, 0x41,
        0xEE, 0xFF, 0xC0, 0, 0, 0, 0, 0,  0, 0, 0, 0, 0, 0, 0, 0,
        1, 0, 0, 0, 0, 0, 0, 0,  10, 0, 0, 0, 0, 0, 0, 0,
        1, 0, 0, 0, 4, 0, 0, 0,  5, 0, 0, 0, 0, 0, 0, 0,
    ];
    assert_eq!(encoded(&hello)[..], golden);
    let newer = Hello { command_version: 9, ..hello };
    assert_eq!(encoded(&newer)[56..60], [5, 0, 0, 9]);
    let read = read_hello(&mut BytesMut::from(&encoded(&newer)[..]));
    assert_eq!(read, Ok(Some(newer)));
}

#[test]
fn the_bytes_of_a_busy_notice_do_not_change() {
    let notice = hello(1).busy_notice();
    #[rustfmt::skip]
    let golden = [
        0xEE, 0xFF, 0xC0, 0, 0, 0, 0, 0,  0, 0, 0, 0, 0, 0, 0, 0,
        1, 0, 0, 0, 0, 0, 0, 0,  10, 0, 0, 0, 0, 0, 0, 0,
        0, 0, 0, 0, 0, 0, 0, 0,  0, 0x10, 0, 0, 0, 0, 0, 0,
    ];
    assert_eq!(encoded(&notice)[16..], golden);
    assert!(read_hello(&mut encoded(&notice)).unwrap().unwrap().is_busy_notice());
    assert!(!Hello::inquiry(0xC0FFEE, NodeId(1)).is_busy_notice());
}

#[test]
fn a_slow_handshake_is_refused() {
    assert_eq!(in_time(HANDSHAKE_TIMEOUT - Duration::from_millis(1)), Ok(()));
    assert_eq!(in_time(HANDSHAKE_TIMEOUT), Err(Refusal::Timeout));
}

#[test]
fn peers_are_admitted_expelled_and_remembered() {
    let mut peers = peers();
    assert_eq!(peers.incarnation(NodeId(1)), Some(10));
    peers.admit(NodeId(1));
    assert_eq!(peers.incarnation(NodeId(1)), Some(10));
    peers.observe(&Hello { incarnation: 3, ..hello(1) });
    assert_eq!(peers.incarnation(NodeId(1)), Some(10));
    peers.expel(NodeId(1));
    peers.observe(&hello(1));
    assert_eq!(peers.incarnation(NodeId(1)), None);
    peers.admit(NodeId(4));
    assert_eq!(peers.incarnation(NodeId(4)), Some(0));
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(
        mut bytes in prop::collection::vec(any::<u8>(), 0..80),
        magic in any::<bool>(),
    ) {
        if magic {
            bytes.splice(0..0, HELLO_MAGIC);
        }
        let _ = read_hello(&mut BytesMut::from(&bytes[..]));
        let _ = Session::dial(hello(1), NodeId(2))
            .on_bytes(&mut BytesMut::from(&bytes[..]), &mut Vec::new());
    }
}
