//! The pipelines of one connection whose requests and peers do not reply by themselves.

use std::sync::Arc;

use bytes::BytesMut;
use engine::{
    ConnectionInfo, GroupId, Index, LogId, NodeId, Op, Protocol, ProtocolContext, RequestError,
    Term, Ticket,
};

use super::simulation::{server, view};
use crate::server::connection::Connection;
use crate::state::Server;

struct Client {
    connection: Connection,
    input: BytesMut,
    requests: Vec<(GroupId, Op, Ticket)>,
}

impl Client {
    fn new(id: u64, server: &Arc<Server>, is_standalone: bool) -> Self {
        let info = ConnectionInfo { id, peer: ([127, 0, 0, 1], 1).into(), shard: 0 };
        let open = if is_standalone { Connection::standalone } else { Connection::new };
        let connection = open(info, Arc::clone(server));
        Self { connection, input: BytesMut::new(), requests: Vec::new() }
    }

    /// Runs one callback, and returns its output.
    fn call(
        &mut self,
        call: impl FnOnce(&mut Connection, &mut BytesMut, &mut ProtocolContext<'_>),
    ) -> String {
        let (mut output, mut closing, view) = (Vec::new(), false, view(NodeId(1)));
        let mut context =
            ProtocolContext::new(&mut output, &mut self.requests, &mut closing, &view, 1);
        call(&mut self.connection, &mut self.input, &mut context);
        String::from_utf8(output).unwrap()
    }

    fn send(&mut self, lines: &str) -> String {
        self.input.extend(lines.as_bytes());
        self.call(Connection::on_bytes)
    }

    /// Fails the oldest request.
    fn fail(&mut self) -> String {
        let (_, _, ticket) = self.requests.remove(0);
        let error = RequestError::Uncertain { id: LogId::new(Term(1), Index(1)) };
        self.call(|connection, _, context| connection.on_outcome(ticket, Err(error), context))
    }

    fn succeed(&mut self, ticket: Ticket) -> String {
        self.call(|connection, _, context| connection.on_outcome(ticket, Ok("+OK".into()), context))
    }
}

#[test]
fn a_failed_write_does_not_stop_the_later_messages_of_a_busy_connection() {
    let mut client = Client::new(1, &server(), false);
    client.send("SET a 1\r\nSET b 1\r\n");
    assert!(client.fail().starts_with("-UNCERTAIN"));
    assert_eq!(client.send("PUBLISH c m\r\n"), "");
    assert_eq!(client.succeed(client.requests[0].2), "+OK\r\n");
    assert_eq!(client.send(""), ":0\r\n");
}

#[test]
fn a_failed_write_stops_the_messages_of_an_endless_pipeline_only_for_a_while() {
    let mut client = Client::new(1, &server(), false);
    client.send("SET a 1\r\nPUBLISH c ");
    client.fail();
    let more = format!("{}\r\nPUBLISH c ", "m".repeat(50_000));
    let refused = (0..40).take_while(|_| client.send(&more).starts_with("-TRYAGAIN")).count();
    assert!((20..25).contains(&refused), "{refused} refused");
}

#[test]
fn a_pipeline_of_costly_messages_yields_the_core() {
    let server = server();
    let [mut subscriber, mut publisher] = [1, 2].map(|id| Client::new(id, &server, false));
    subscriber.send(&String::from_iter((0..200).map(|n| format!("PSUBSCRIBE *{n}\r\n"))));
    let publish = format!("PUBLISH {} m\r\n", "c".repeat(500));
    for (lines, reply) in [(publish.clone(), ":0"), (format!("MULTI\r\n{publish}EXEC\r\n"), "*1")] {
        let first = publisher.send(&lines.repeat(8)).matches(reply).count();
        let later = (0..8).map(|_| publisher.send("").matches(reply).count()).sum::<usize>();
        assert!((1..4).contains(&first) && first + later == 8, "{first}, then {later}");
    }
}

#[test]
fn a_connection_collects_the_names_of_one_pubsub_at_a_time() {
    let server = server();
    server.messenger().connect(NodeId(2));
    Client::new(1, &server, true).send(&"PUBSUB CHANNELS\r\n".repeat(100));
    assert_eq!(std::iter::from_fn(|| server.messenger().take(NodeId(2))).count(), 1);
}

#[test]
fn an_unknown_script_waits_for_the_peers_while_the_engine_starts() {
    let server = server();
    server.expect_peers();
    let mut client = Client::new(1, &server, true);
    assert_eq!(client.send(&format!("EVALSHA {} 0\r\n", "0".repeat(40))), "");
    assert!(!server.awaits_first_connections(&view(NodeId(1)), 2001));
}
