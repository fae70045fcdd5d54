//! Reads that are answered while they are parsed.

use bytes::Bytes;
use engine::{
    GroupId, LocalReader, LocalReply, Protocol, ProtocolContext, ReadProgress, StateMachine,
};
use flaredb::kv::Kv;
use test_support::resp::commands;

use crate::common::{Client, Host, OTHER, parse_all, show};

/// A shard that has a lease for every group.
struct Reader<'a> {
    groups: &'a mut [Kv],
    prefetched: usize,
}

impl LocalReader for Reader<'_> {
    fn read_now(&mut self, group: GroupId, query: &[u8]) -> Option<LocalReply<'_>> {
        let kv = &mut self.groups[group.0 as usize - 1];
        if !kv.allows_local_read(query) {
            return None;
        }
        let (mut progress, mut reply) = (ReadProgress::default(), Vec::new());
        let shared = kv.read_step(query, &mut progress, &mut reply);
        let reply = shared.unwrap_or_else(|| Bytes::from(reply));
        (!progress.is_suspended() && kv.is_final(&reply)).then_some(reply.into())
    }

    fn prefetch_reads(&mut self, _: GroupId, queries: &mut dyn Iterator<Item = &[u8]>) {
        self.prefetched += queries.count();
    }
}

/// Like [`Client::feed`], with a reader. Returns the number of prefetched queries.
fn feed(client: &mut Client, host: &mut Host, bytes: &[u8]) -> usize {
    let Client { protocol, input, output, closed, .. } = client;
    input.extend_from_slice(bytes);
    let mut requests = Vec::new();
    let mut context = ProtocolContext::new(output, &mut requests, closed, &host.view, host.unix_ms);
    let mut reader = Reader { groups: &mut host.groups, prefetched: 0 };
    protocol.on_bytes_with_reader(input, &mut context, &mut reader);
    client.requests.extend(requests);
    reader.prefetched
}

fn take_replies(client: &mut Client) -> String {
    Vec::from_iter(parse_all(&std::mem::take(&mut client.output)).iter().map(show)).join(" ")
}

/// The keys `a` and `b` are in different groups, and `gone` has expired.
fn start(is_standalone: bool) -> (Host, Client) {
    let mut host = Host::new(2);
    let mut client = if is_standalone { host.connect_standalone() } else { host.connect() };
    let long = format!("SET long {}", "x".repeat(400_000));
    for command in ["SET a 1", "SET b 2", "HSET hash f v", "SET gone 3 PX 5", &long] {
        assert!(!client.text(&mut host, command).starts_with('-'));
    }
    host.unix_ms += 10;
    (host, client)
}

#[test]
fn reads_need_no_request_and_consecutive_gets_are_prefetched() {
    for is_standalone in [false, true] {
        let (mut host, mut client) = start(is_standalone);
        let reads = "HGET hash f,GET a,get b,GET a,GET b,MGET a hash b,EXISTS a b none a";
        assert_eq!(feed(&mut client, &mut host, &commands(reads.split(','))), 4);
        assert!(client.requests.is_empty());
        assert_eq!(take_replies(&mut client), "'v' '1' '2' '1' '2' ['1' nil '2'] :3");
        assert!(client.text(&mut host, "INFO commandstats").contains("cmdstat_get:calls=4,"));
    }
}

#[test]
fn the_replies_equal_those_of_requests_wherever_the_input_is_split() {
    let pipelines = [
        "GET hash,GET none,GET a b,GET ,GET b",
        "SET a new,GET a,MGET a b",
        "GET gone,GET b",
        "MGET a b gone,GET b",
        "GET long,GET b",
        "MGET a b long,GET b",
        "MULTI,GET a,EXEC,GET b",
        "SELECT 1,GET a,GET b,MGET a b",
        "CLIENT REPLY SKIP,GET a,GET b",
        "SUBSCRIBE channel,GET a",
        "CONFIG SET slowlog-log-slower-than 0,GET a,GET b,SLOWLOG GET",
        "HOTKEYS START METRICS 1 NET,GET a,GET a,HOTKEYS GET",
    ];
    for (pipeline, is_standalone) in pipelines.into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let lines = Vec::from_iter(["GET a"].into_iter().chain(pipeline.split(',')));
        let (mut host, mut client) = start(is_standalone);
        let replies = lines.iter().map(|line| client.send(&mut host, &commands([line])));
        let expected = Vec::from_iter(replies).concat();
        for piece_bytes in [1, 27, usize::MAX] {
            let (mut host, mut client) = start(is_standalone);
            for piece in commands(&lines).chunks(piece_bytes) {
                feed(&mut client, &mut host, piece);
            }
            let replies = client.send(&mut host, b"");
            assert!(replies == expected, "{pipeline}, {is_standalone}, pieces of {piece_bytes}");
        }
    }
}

#[test]
fn a_follower_answers_on_the_cluster_port_only_after_readonly() {
    let (mut host, mut client) = start(false);
    host.view.note_leader(GroupId(1), Some(OTHER));
    feed(&mut client, &mut host, &commands(["GET a", "GET b"]));
    assert_eq!(take_replies(&mut client), "'1' -MOVED 3300 127.0.0.1:7002");
    feed(&mut client, &mut host, &commands(["READONLY", "GET b", "STRLEN b"]));
    assert_eq!(take_replies(&mut client), "OK '2' :1");
}

#[test]
fn a_deep_pipeline_yields_to_other_clients() {
    let (mut host, mut client) = start(true);
    feed(&mut client, &mut host, &commands(["GET a"; 1500]));
    assert_eq!(parse_all(&client.output).len(), 1024);
    feed(&mut client, &mut host, b"");
    assert_eq!(parse_all(&client.output).len(), 1500);
}
