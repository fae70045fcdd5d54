//! Slow, idle and resource-hungry clients must not disrupt other clients.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use chainfire::Bytes;
use chainfire::api::request_op::Request;
use chainfire::api::response_op::Response;
use chainfire::api::*;
use test_support::process::peak_bytes;
use test_support::restrictions::with_file_limit;
use test_support::wait::wait_for_async;

use crate::support::client::Client;
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, FREQUENT_SNAPSHOTS, PROGRAM};
use crate::support::post;
use crate::support::server::LocalServer;

/// Longer than anybody may take to say what he wants.
const TOO_LONG: Duration = Duration::from_secs(46);

async fn answers(address: SocketAddr) -> bool {
    let Ok(client) = Client::connect(address).await else { return false };
    client.put("a", "1").await.is_ok()
}

/// What is still said on a connection; `None` if it stays open.
fn last_words(stream: &mut TcpStream) -> Option<String> {
    stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    let mut text = String::new();
    match stream.read_to_string(&mut text) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => None,
        _ => Some(text),
    }
}

#[tokio::test]
async fn who_does_not_say_what_he_wants_is_not_waited_for() {
    let server = LocalServer::start().await;
    let address = server.address;
    let begun = [
        "",
        "P",
        "GET /health HTTP/1.1\r\nhost: a\r\nx: ",
        "POST /v3/kv/range HTTP/1.1\r\nhost: a\r\ncontent-length: 1000\r\n\r\n{",
    ];
    let begin = |text: &str| {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(text.as_bytes()).unwrap();
        stream
    };
    let streams = begun.map(begin);
    // Until all of them have been read.
    assert!(answers(address).await);
    tokio::time::pause();
    tokio::time::advance(TOO_LONG).await;
    tokio::time::resume();
    let read = move || streams.map(|mut stream| last_words(&mut stream));
    let said = tokio::task::spawn_blocking(read).await.unwrap();
    for (begun, said) in begun.iter().zip(&said) {
        assert!(said.is_some(), "{begun:?} holds a connection for ever");
    }
    assert!(said[3].as_ref().unwrap().starts_with("HTTP/1.1 504"), "{said:?}");
    assert!(answers(address).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_in_json_takes_a_few_times_its_length() {
    if test_support::ran_in_own_process() {
        return;
    }
    let server = LocalServer::start().await;
    let address = server.address;
    let many = |part: &str| part.repeat((4 << 20) / part.len() - 10);
    let texts = [
        format!(r#"{{"key":"YQ==","later":[{}0]}}"#, many(r#"{"a":0},"#)),
        format!(r#"{{"key":"YQ==","later":[{}0]}}"#, many("[],")),
    ];
    for text in texts {
        let before = peak_bytes(std::process::id());
        let (code, _) = post(address, "/v3/kv/txn", &text);
        assert!(code == 200 || code == 400, "{code}");
        let more = peak_bytes(std::process::id()) - before;
        assert!(more < 100 << 20, "{} took {more} bytes", &text[..40]);
    }
}

/// A node that can open no file cannot go on with its log, nor take a snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn clients_leave_files_to_the_node_and_room_to_others() {
    let mut cluster = Cluster::prepare(ChainFire, 1, FREQUENT_SNAPSHOTS);
    cluster.boot_with(0, with_file_limit(PROGRAM, 200, 200));
    cluster.wait_settled();
    let (client, address) = (cluster.client(0).await, cluster.clients[0]);
    // Until its first request, a connection can be evicted like those below.
    client.put("a", "first").await.unwrap();
    // More than there is room for.
    let strangers = [vec![address; 600], vec![cluster.peers[0]; 140]].concat();
    let connect = |at| TcpStream::connect_timeout(at, Duration::from_secs(5));
    let silent: Vec<_> = strangers.iter().map(|at| connect(at).unwrap()).collect();
    // Enough for new segments and snapshots.
    let value = "x".repeat(100_000);
    for n in 0..100 {
        client.put("a", &value).await.unwrap_or_else(|error| panic!("{n}: {error:?}"));
    }
    drop(silent);
    wait_for_async("the node accepts clients again", async || answers(address).await).await;
    let said = cluster.log(0);
    assert!(!said.contains("Too many open files"), "{said}");
    assert!(said.contains("client connection limit reached"), "{said}");
}

/// Everything else a node does would have to wait for it, its heartbeats among them.
#[tokio::test(flavor = "multi_thread")]
async fn nobody_waits_for_those_who_read_everything() {
    let server = LocalServer::start().await;
    let client = &server.client;
    client.put("a", "1").await.unwrap();
    let txn = |ops: Vec<Request>| {
        let success = ops.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
        TxnRequest { success, ..TxnRequest::default() }
    };
    for part in 0..200 {
        let put = |n| PutRequest { key: format!("{part}/{n}").into(), ..PutRequest::default() };
        let puts = txn((0..100).map(put).map(Request::Put).collect());
        client.call::<TxnResponse>("KV/Txn", &puts).await.unwrap();
    }
    let (key, range_end) = (Bytes::from_static(&[0]), Bytes::from_static(&[0]));
    let all = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let read = || {
        let (client, reads) = (client.clone(), txn(vec![Request::Range(all.clone()); 128]));
        tokio::spawn(async move { client.call::<TxnResponse>("KV/Txn", &reads).await })
    };
    let counts = |answer: TxnResponse| {
        let counts = answer.responses.iter().map(|response| match &response.response {
            Some(Response::Range(found)) => found.count,
            other => panic!("{other:?}"),
        });
        counts.collect::<Vec<_>>()
    };
    // A disk may stand still for as long as one reading takes, but not each time.
    let mut keys = 20_001;
    for attempt in 1.. {
        let reads = read();
        while !reads.is_finished() {
            client.put(&format!("new {keys}"), "1").await.unwrap();
            keys += 1;
        }
        let found = counts(reads.await.unwrap().unwrap());
        assert_eq!(found, [found[0]; 128], "as it was when the reading began");
        // Some may have waited for its end, and been done before its answer came.
        if keys - found[0] > 10 {
            break;
        }
        assert!(attempt < 10, "puts had to wait");
    }

    // What is read may be forgotten meanwhile: nobody has to know.
    let reads = read();
    while !reads.is_finished() {
        let revision = client.put("a", "1").await.unwrap();
        let compact = CompactionRequest { revision, physical: false };
        client.call::<CompactionResponse>("KV/Compact", &compact).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(counts(reads.await.unwrap().unwrap()), [keys; 128]);
}
