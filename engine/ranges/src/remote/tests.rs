//! The two ends of a connection, without sockets. `messages.txt` is the fixture of protocol 4,
//! and the numbered files are those of earlier ones. Protocol 1 differs from 2 in its number, and
//! lacks `Failure::Forbidden`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use engine::{NodeId, NodeSpec, NodeView};
use futures_lite::future::{block_on, poll_once};
use proptest::prelude::*;

use super::bare::{Action, Clocks, Dispatcher, Gateway, Member, Responder, Role};
use super::messages::{self, NAMED_VERSION, PREFACE, VERSION};
use crate::client::Client;
use crate::client::inbox::Inbox;
use crate::codec::{self, Encoding};
use crate::error::{Error, Failure};
use crate::kv::{Command, Get, KeyValue};
use crate::request_id::RequestId;
use crate::router::{EncodedPage, Operation, Output, Router};
use crate::rows::Rows;
use crate::service::Service;
use crate::wire::{Failed, Fault, Origin};

const TIMEOUT: Duration = Duration::from_secs(8);
const CLOCKS: Clocks = Clocks { now_ms: 0, unix_ms: 1_700_000_000_000 };
const CONNECTION: u64 = 1;

/// A node whose operations wait in its inbox, and a client that is connected to it.
struct Pair {
    client: Client<KeyValue>,
    queued: Inbox,
    dispatcher: Dispatcher,
    responder: Responder,
    node: Inbox,
    view: NodeView,
    /// The version that each end hears from the other.
    version: u8,
    /// The bytes so far, to the node and to the client.
    sent: [Vec<u8>; 2],
    transcript: String,
}

impl Pair {
    fn new() -> Self {
        Self::with_role(Role::Operator)
    }

    fn with_role(role: Role) -> Self {
        let ((client, queued), (local, node)) =
            (Client::detached(TIMEOUT), Client::detached(TIMEOUT));
        let address = (Ipv4Addr::LOCALHOST, 7).into();
        let locate = move |_: &NodeSpec| Some(Member::new(1, address, Some("db".to_owned())));
        let (tokens, local): (_, Client<KeyValue>) = (vec![("secret".to_owned(), role)], local);
        let gateway = Gateway::new(local, Arc::default(), 10 * TIMEOUT, tokens, locate);
        let spec = NodeSpec { id: NodeId(1), peer_addr: address, client_addr: None };
        let mut dispatcher = Dispatcher::new(1, "secret".to_owned(), "KeyValue", 5);
        assert!(matches!(dispatcher.poll(&queued, 0)[..], [Action::Open(CONNECTION, _)]));
        let (responder, (sent, transcript)) =
            (Responder::new(Arc::new(gateway)), Default::default());
        let view = NodeView::new(NodeId(1), 9, vec![spec], Vec::new(), 1, None);
        Self {
            client,
            queued,
            dispatcher,
            responder,
            node,
            view,
            version: VERSION,
            sent,
            transcript,
        }
    }

    /// Carries the bytes of both ends, until they have no more.
    fn exchange(&mut self) {
        loop {
            self.dispatcher.poll(&self.queued, 0);
            let mut up = self.dispatcher.output(CONNECTION).map(std::mem::take).unwrap_or_default();
            let is_hello = up.starts_with(PREFACE);
            if is_hello && self.version < NAMED_VERSION {
                up = PREFACE.to_vec();
                messages::append(&mut up, &(self.version, "secret"));
            }
            self.responder.receive(&mut BytesMut::from(&up[..]), &self.view, CLOCKS);
            self.responder.poll(Waker::noop());
            let mut down = std::mem::take(self.responder.output());
            if is_hello {
                down[size_of::<u32>() + 1] = self.version;
            }
            self.dispatcher.receive(CONNECTION, &mut BytesMut::from(&down[..]), 0);
            if up.is_empty() && down.is_empty() {
                return;
            }
            for (side, bytes) in [up, down].into_iter().enumerate().filter(|it| !it.1.is_empty()) {
                self.transcript +=
                    &format!("{} {}\n", ["client", "node"][side], bytes.escape_ascii());
                self.sent[side].extend(bytes);
            }
        }
    }

    /// Runs a call of the client, whose operations get `replies`.
    fn run<T>(
        &mut self,
        call: impl Future<Output = T>,
        replies: Vec<Result<Output, Failure>>,
    ) -> T {
        let mut call = Box::pin(call);
        for reply in replies {
            assert!(block_on(poll_once(&mut call)).is_none());
            self.exchange();
            let (_, _, caller) = self.node.take().pop().unwrap();
            caller.reply(reply.map_err(Into::into));
            self.exchange();
        }
        block_on(poll_once(call)).unwrap()
    }
}

/// Makes each kind of call.
fn conversation(version: u8) -> Pair {
    let mut pair = Pair { version, ..Pair::new() };
    pair.exchange();
    let (client, none) = (pair.client.clone(), || Ok(Output::Reply(Bytes::from_static(&[0]))));
    let page = || {
        let items = vec![("b".into(), Bytes::from_static(&[0]))];
        Ok(Output::Page(Box::new(EncodedPage { items, ..EncodedPage::default() })))
    };
    let done = || Ok(Output::Replies(Vec::new()));
    assert_eq!(pair.run(client.put("a", "1"), vec![none()]), Ok(None));
    let write = client.write_with_id(RequestId::new(3, 4), "a", Command::Delete);
    assert_eq!(pair.run(write, vec![Err(Failure::DiskFull)]), Err(Failure::DiskFull.into()));
    assert_eq!(pair.run(client.get("a"), vec![none()]), Ok(None));
    assert_eq!(pair.run(client.scan("a".."c", Get, 2), vec![page()]).unwrap().items.len(), 1);
    assert_eq!(pair.run(client.watch("a", Get).next(), vec![none()]), Ok(None));
    let waiting = client.write_when_ready("a", Command::Delete, TIMEOUT);
    assert_eq!(pair.run(waiting, vec![none()]), Ok(None));
    assert_eq!(pair.run(client.delete_keys("a".."c"), vec![done()]), Ok(()));
    let failures = pair.run(client.failed_commands(..), vec![Ok(Output::Failures(Vec::new()))]);
    assert!(failures.unwrap().is_empty());
    let snapshot = pair.run(client.snapshot(TIMEOUT), vec![Ok(Output::Snapshot(Arc::default()))]);
    assert_eq!(pair.run(snapshot.unwrap().read("a", Get), vec![none()]), Ok(None));
    let closure = client.transact(async |tx| {
        tx.read("a", Get).await?;
        tx.scan("b".."c", Get, 2).await?;
        tx.write("a", Command::Delete);
        Ok(7)
    });
    let replies = vec![none(), page(), Ok(Output::Stale("a".into())), none(), page(), done()];
    assert_eq!(pair.run(closure, replies), Ok(7));
    let forbidden = Failure::Forbidden("no".to_owned());
    let deletion = pair.run(client.delete_keys(..), vec![Err(forbidden.clone())]);
    assert_eq!(deletion, Err(forbidden.into()));
    pair
}

#[test]
fn the_protocol_is_stable() {
    for (version, fixture) in [
        (2, include_str!("messages-2.txt")),
        (3, include_str!("messages-3.txt")),
        (4, include_str!("messages.txt")),
    ] {
        let transcript = conversation(version).transcript;
        assert!(transcript == fixture, "the bytes are now:\n{transcript}");
    }
}

#[test]
fn the_token_of_a_client_deletes_no_keys_in_either_version() {
    for version in [1, 2] {
        let mut pair = Pair { version, ..Pair::with_role(Role::Client) };
        let deletion = pair.client.delete_keys(..);
        pair.exchange();
        assert!(pair.node.take().is_empty());
        match (version, deletion.wait()) {
            (1, Err(Error::Failed(Failure::Malformed(cause))))
            | (2, Err(Error::Failed(Failure::Forbidden(cause)))) => {
                assert!(cause.contains("an operator's token"), "{cause}");
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_client_of_0_1_4_gets_failed_commands_in_postcard() {
    let mut pair = Pair { version: 1, ..Pair::new() };
    let command = codec::encode("command", &Command::Delete, Encoding::Named).unwrap().into();
    let (origin, fault) = (Origin::Timer(Bytes::new()), Fault::Panicked(String::new()));
    let item = ("a".into(), Bytes::new(), Failed { origin, time_ms: 0, command, fault });
    let failed = pair.run(pair.client.failed_commands(..), vec![Ok(Output::Failures(vec![item]))]);
    assert_eq!(failed.unwrap()[0].command(), Ok(Command::Delete));
    assert!(!pair.transcript.contains("Delete"), "{}", pair.transcript);
}

#[test]
fn a_node_takes_the_version_of_a_command_from_its_own_service() {
    struct Stub;
    impl Service for Stub {
        type Command = Command;
        type Query = u8;
        type Reply = ();
        type Error = ();
        fn apply(&self, _: &[u8], _: Command, _: &mut Rows<'_>) -> Result<(), ()> {
            Err(())
        }
        fn read(&self, _: &[u8], _: u8, _: &Rows<'_>) -> Result<(), ()> {
            Err(())
        }
    }
    let (mut pair, (client, queued)) = (Pair::new(), Client::<Stub>::detached(TIMEOUT));
    pair.queued = queued;
    let _write = client.write("a", Command::PutExpiring { value: "1".into(), ttl: TIMEOUT });
    let read = client.read("a", 1);
    pair.exchange();
    let operations = pair.node.take();
    assert!(matches!(operations[..], [(Operation::Steps { class, .. }, ..)] if class.version == 1));
    assert!(matches!(read.wait(), Err(Error::Failed(Failure::Malformed(_)))));
}

fn damage(mut bytes: Vec<u8>, edits: BTreeMap<usize, u8>) -> BytesMut {
    let length = bytes.len();
    edits.into_iter().for_each(|(at, byte)| bytes[at % length] = byte);
    BytesMut::from(&bytes[..])
}

fn edits() -> impl Strategy<Value = BTreeMap<usize, u8>> {
    prop::collection::btree_map(0..4096_usize, prop_oneof![0..6_u8, any::<u8>()], 1..5)
}

proptest! {
    /// Set `PROPTEST_CASES` and `PROPTEST_RNG_SEED` for a longer run.
    #[test]
    fn a_damaged_call_is_refused_or_ends_at_its_timeout(edits in edits()) {
        let ([calls, _], mut pair) = (conversation(VERSION).sent, Pair::new());
        pair.responder.receive(&mut damage(calls, edits), &pair.view, CLOCKS);
        let mut router = Router::new(1, TIMEOUT);
        pair.node.deliver(&mut router);
        router.poll(&pair.view, 0, CLOCKS.unix_ms);
        router.cancel_where(|_| true);
        router.poll(&pair.view, 1, CLOCKS.unix_ms);
        for (caller, completion) in router.take_finished() {
            prop_assert!(!matches!(completion.failure(), Some(Failure::Panicked(_))));
            caller.complete(completion);
        }
        pair.responder.poll(Waker::noop());
    }

    #[test]
    fn every_call_ends_after_damaged_replies(edits in edits()) {
        let ([_, replies], mut pair) = (conversation(VERSION).sent, Pair::new());
        let (client, mut watch) = (pair.client.clone(), pair.client.watch("a", Get));
        pair.exchange();
        let calls = [client.put("a", "1"), client.delete("a"), client.get("a")];
        let (scan, mut next) = (client.scan("a".."c", Get, 2), watch.next());
        block_on(poll_once(&mut next));
        pair.dispatcher.poll(&pair.queued, 0);
        pair.dispatcher.receive(CONNECTION, &mut damage(replies, edits), 0);
        for now_ms in [2000, 20_000, 40_000] {
            pair.dispatcher.poll(&pair.queued, now_ms);
        }
        prop_assert!(calls.into_iter().all(|call| block_on(poll_once(call)).is_some()));
        prop_assert!(block_on(poll_once(scan)).is_some() && block_on(poll_once(next)).is_some());
    }
}
