//! Members that meet, part, and say too much.

use raft_core::{AppendEntries, EntryKind, Index, LogId, Term};
use tokio::task::{LocalSet, yield_now};

use super::*;
use crate::node::talk::Proposal;

async fn lanes(node: u64) -> (Lanes, mpsc::Receiver<Arrival>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let identity = Identity { node: NodeId(node), ..Identity::default() };
    Lanes::open(&identity, GroupId(1), None, listener)
}

#[tokio::test]
async fn a_command_keeps_nothing_but_itself() {
    let steps = async {
        let (lanes, mut heard) = lanes(1).await;
        let (data, kind) = (Bytes::from_static(b"set x"), EntryKind::Normal);
        let entry = |at| Entry { id: LogId::new(Term(1), Index(at)), kind, data: data.clone() };
        let entries = vec![entry(1), entry(2)].into();
        let (term, prev, commit) = (Term(1), LogId::default(), Index(0));
        let append = Message::AppendEntries(AppendEntries { term, prev, commit, entries });
        let (mut talk, mut wire) = (Vec::new(), Vec::new());
        for ask in 1..=2 {
            let proposal = Proposal::Command(data.clone());
            Talk::Propose { ask, proposal }.put(&mut talk);
        }
        Bulk::Note(talk.into()).seal_into(&mut wire);
        let mut outbox = Outbox::new(OutboxLimits::default());
        outbox.push(GroupId(1), &append);
        outbox.seal_into(&mut wire);
        let mut inbox = Inbox::new();
        inbox.feed(&wire);
        hand_on(&lanes.0, NodeId(2), &mut inbox, &mut BytesMut::new()).await.unwrap();
        let mut commands = Vec::new();
        while let Ok(arrival) = heard.try_recv() {
            match arrival {
                Arrival::Talk(_, Talk::Propose { proposal, .. }) => {
                    let Proposal::Command(command) = proposal else { panic!("{proposal:?}") };
                    commands.push(command);
                }
                Arrival::Message(_, Message::AppendEntries(append)) => {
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
async fn who_takes_nothing_is_let_go_with_all_that_was_said() {
    let steps = async {
        let ((one, mut heard), (other, _unheard)) = (lanes(1).await, lanes(2).await);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        one.meet(NodeId(2), address);
        other.meet(NodeId(1), address);
        let (stream, _) = listener.accept().await.unwrap();
        let (_, mut deaf) = answer(&other.0, stream).await.unwrap();
        deaf.push().unwrap();
        assert!(matches!(heard.recv().await, Some(Arrival::Broken(NodeId(2)))));
        // What an earlier version does not know it is not told.
        let news = Talk::Belongs { conf: Index(1) };
        assert!(one.talk(NodeId(2), &news));
        one.0.lanes.borrow()[&NodeId(2)].version.set(0);
        assert!(!one.talk(NodeId(2), &news));
        let proposal = Proposal::Command(vec![0; 4 << 20].into());
        let long = Talk::Propose { ask: 1, proposal };
        for _ in 0..2 * TALK_BYTES_MAX / (4 << 20) {
            one.talk(NodeId(2), &long);
            one.flush();
            yield_now().await;
        }
        assert!(!one.is_up(NodeId(2)));
        assert!(matches!(heard.recv().await, Some(Arrival::Broken(NodeId(2)))));
    };
    LocalSet::new().run_until(steps).await;
}
