//! A dispatcher with two connections, whose nodes the tests play.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_lite::future::{block_on, poll_once};

use super::Dispatcher;
use crate::bounds::KeyRange;
use crate::client::Client;
use crate::client::inbox::Inbox;
use crate::kv::{Command, KeyValue};
use crate::remote::messages::{
    self, Body, CALL_BYTES_MAX, Cluster, Reply, Routes, Status, ToClient, ToNode, VERSION,
};

const TIMEOUT: Duration = Duration::from_secs(8);

/// Node 1 leads the keys before "m", and node 2 the others. Each has its ID as its connection.
struct Remote {
    client: Client<KeyValue>,
    inbox: Inbox,
    dispatcher: Dispatcher,
    now_ms: u64,
}

impl Remote {
    fn new(versions: [u8; 2]) -> Self {
        let (client, inbox) = Client::detached(TIMEOUT);
        let dispatcher = Dispatcher::new(2, String::new(), "KeyValue", 5);
        let mut remote = Self { client, inbox, dispatcher, now_ms: 0 };
        remote.dispatcher.poll(&remote.inbox, 0);
        for (node, version) in (1..).zip(versions) {
            remote.dispatcher.output(node).unwrap().clear();
            remote.report_status(node, version);
        }
        remote.dispatcher.poll(&remote.inbox, 0);
        remote
    }

    fn report_status(&mut self, node: u64, version: u8) {
        let led = vec![if node == 1 { KeyRange::from(.."m") } else { KeyRange::from("m"..) }];
        let status = Status {
            version,
            node,
            cluster: Cluster { id: 1, uuid: None },
            unix_ms: 1,
            retention_ms: 600_000,
            is_isolated: false,
            routes: Some(Arc::new(Routes { members: Vec::new(), led })),
        };
        self.send_from(node, &ToClient::Status(status));
    }

    fn send_from(&mut self, node: u64, message: &ToClient) {
        let mut bytes = Vec::new();
        messages::append(&mut bytes, message);
        self.dispatcher.receive(node, &mut BytesMut::from(&bytes[..]), self.now_ms);
    }

    /// Polls the dispatcher, and returns its new messages for a node.
    fn received_by(&mut self, node: u64) -> Vec<ToNode> {
        self.dispatcher.poll(&self.inbox, self.now_ms);
        let mut bytes = BytesMut::from(&std::mem::take(self.dispatcher.output(node).unwrap())[..]);
        std::iter::from_fn(|| messages::take(&mut bytes, CALL_BYTES_MAX).unwrap()).collect()
    }

    /// Starts a waiting command on node 1, drops it, and returns its ticket.
    fn drop_waiting_command(&mut self) -> u64 {
        let waiting = self.client.write_when_ready("a", Command::Delete, TIMEOUT);
        let [ToNode::Call(header, _)] = self.received_by(1)[..] else { panic!("no call") };
        drop(waiting);
        header.ticket
    }
}

#[test]
fn a_dropped_waiting_command_is_cancelled_before_a_later_call() {
    let mut remote = Remote::new([VERSION; 2]);
    let ticket = remote.drop_waiting_command();
    let _write = remote.client.put("a", "job");
    let received = remote.received_by(1);
    assert!(
        matches!(
            &received[..],
            [ToNode::Release(tickets), .., ToNode::Call(_, Body::Write(_))] if *tickets == [ticket]
        ),
        "{received:?}"
    );
}

#[test]
fn a_write_for_another_node_waits_until_a_cancellation_is_confirmed_or_overdue() {
    for is_confirmed in [true, false] {
        let mut remote = Remote::new([VERSION; 2]);
        remote.drop_waiting_command();
        let _calls = (remote.client.put("z", "job"), remote.client.get("z"));
        assert!(matches!(remote.received_by(2)[..], [ToNode::Call(_, Body::Read(_))]));
        let [_, ToNode::Call(probe, _)] = remote.received_by(1)[..] else { panic!("no probe") };
        // A later cancellation does not delay the write.
        remote.now_ms = 400;
        remote.drop_waiting_command();
        assert!(remote.received_by(2).is_empty());
        match is_confirmed {
            true => remote.send_from(1, &ToClient::Reply(probe.ticket, Ok(Reply::Replies(vec![])))),
            false => remote.now_ms = 500,
        }
        assert!(matches!(remote.received_by(2)[..], [ToNode::Call(_, Body::Write(_))]));
    }
}

#[test]
fn a_commit_in_doubt_keeps_the_key_of_its_receipt_while_versions_change() {
    for (before, after) in [(2, 3), (3, 3), (3, 2)] {
        let mut remote = Remote::new([3, before]);
        let mut closure = remote.client.transact(async |tx| {
            ["a", "b"].into_iter().for_each(|key| tx.write(key, Command::Delete));
            Ok(())
        });
        assert!(block_on(poll_once(&mut closure)).is_none());
        let commit = |received: Vec<ToNode>| {
            received.into_iter().find_map(|message| match message {
                ToNode::Call(header, Body::Commit(..)) => Some((header.id, None)),
                ToNode::Call(header, Body::CommitAt(_, _, key)) => Some((header.id, Some(key))),
                _ => None,
            })
        };
        let first = commit(remote.received_by(1)).unwrap();
        assert_eq!(first.1, (before == 3).then(|| "b".into()));
        remote.report_status(2, after);
        remote.dispatcher.note_closed(1, String::new(), false, 0);
        assert_eq!(commit(remote.received_by(2)), (after == 3).then_some(first));
    }
}
