//! The limits of connections, sessions and the queues to peers.

use engine::{Messenger, Protocol, ProtocolContext};

use super::{MIB, Session};
use crate::common::OTHER;

#[test]
fn an_argument_of_over_512_mib_closes_the_connection() {
    for excess in [0, 1] {
        let Session(host, mut client) = Session::new();
        client.feed(&host, format!("*2\r\n$4\r\nECHO\r\n${}\r\n", 512 * MIB + excess).as_bytes());
        assert_eq!(client.closed, excess == 1);
    }
}

#[test]
fn a_value_of_over_1_mib_delays_the_eviction_of_its_reader() {
    for (bytes, is_large) in [(MIB - 64, false), (MIB + 1, true)] {
        let Session(mut host, mut client) = Session::with_scripts(1, 2 * MIB);
        client.ask(&mut host, &format!("SETRANGE k {} x", bytes - 1));
        client.feed(&host, b"GET k\r\n");
        assert!(client.step(&mut host));
        assert_eq!(client.protocol.has_large_reply(), is_large);
    }
}

#[test]
fn a_session_keeps_a_reply_of_4_mib() {
    let mut session = Session::with_scripts(1, 16 * MIB);
    let id = session.text("FLARE.SESSION OPEN").replace(':', "");
    let once = |command| format!("DEL k; SETRANGE k # x; FLARE.ONCE {id} # 0 {command}");
    session.check_between(&once("GETDEL k"), [4 * MIB - 2, 4 * MIB - 1], "4 MiB");
    // The value counts twice: as the result of a write, and as the reply.
    let script = once(r#"EVAL "return redis.call('getdel', 'k') .. 'x'" 1 k"#);
    session.check_between(&script, [2 * MIB - 99, 2 * MIB], "4 MiB");
}

/// The size of a queued message besides its bytes.
const OVERHEAD_BYTES: usize = 64;

#[test]
fn a_publisher_pauses_for_a_second_behind_more_than_4_mib() {
    for (queued, waited_ms, is_sent) in
        [(4 * MIB, 0, true), (4 * MIB + 1, 999, false), (4 * MIB + 1, 1000, true)]
    {
        let Session(mut host, mut client) = Session::new();
        let messenger = host.server.messenger();
        messenger.connect(OTHER);
        assert!(messenger.send(OTHER, vec![0; queued - OVERHEAD_BYTES].into()));
        client.feed(&host, b"PUBLISH channel message\r\n");
        host.unix_ms += waited_ms;
        let (mut requests, output, closed) = (Vec::new(), &mut client.output, &mut client.closed);
        let mut context =
            ProtocolContext::new(output, &mut requests, closed, &host.view, host.unix_ms);
        client.protocol.on_wake(&mut context);
        client.feed(&host, b"");
        assert_eq!(messenger.backlog_bytes() > queued, is_sent, "{queued}, {waited_ms} ms");
    }
}

#[test]
fn a_peer_misses_the_messages_beyond_32_mib() {
    for excess in [0, 1] {
        let messenger = Messenger::default();
        messenger.connect(OTHER);
        for bytes in [16 * MIB, 16 * MIB + excess] {
            messenger.broadcast(&vec![0; bytes - OVERHEAD_BYTES].into());
        }
        assert_eq!(messenger.dropped(), excess as u64);
    }
}
