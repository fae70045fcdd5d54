//! Requests that take much memory or time do not disrupt other clients.

use std::time::Duration;

use chainfire::api::request_op::Request;
use chainfire::api::response_op::Response;
use chainfire::api::*;
use test_support::http;
use test_support::process::peak_bytes;

use crate::support::client::{range_of, txn_of};
use crate::support::server::LocalServer;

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
        let (code, _) = http::post("/v3/kv/txn", &text).send(address).unwrap();
        assert!(code == 200 || code == 400, "{code}");
        let more = peak_bytes(std::process::id()) - before;
        assert!(more < 100 << 20, "{} took {more} bytes", &text[..40]);
    }
}

/// A long read that never yielded would block the whole node, including its heartbeats.
#[tokio::test(flavor = "multi_thread")]
async fn nobody_waits_for_those_who_read_everything() {
    let server = LocalServer::start().await;
    let client = &server.client;
    client.put("a", "1").await.unwrap();
    for part in 0..200 {
        let put = |n| PutRequest { key: format!("{part}/{n}").into(), ..PutRequest::default() };
        let puts = txn_of((0..100).map(put).map(Request::Put));
        client.txn(&puts).await.unwrap();
    }
    let all = RangeRequest { count_only: true, ..range_of("\0", "\0") };
    let read = || {
        let (client, reads) = (client.clone(), txn_of(vec![Request::Range(all.clone()); 128]));
        tokio::spawn(async move { client.txn(&reads).await })
    };
    let counts = |txn: TxnResponse| {
        let counts = txn.responses.iter().map(|response| match &response.response {
            Some(Response::Range(found)) => found.count,
            other => panic!("{other:?}"),
        });
        counts.collect::<Vec<_>>()
    };
    // A disk stall can delay the puts for a whole read, so there are several attempts.
    let mut keys = 20_001;
    for attempt in 1.. {
        let reads = read();
        while !reads.is_finished() {
            client.put(&format!("new {keys}"), "1").await.unwrap();
            keys += 1;
        }
        let found = counts(reads.await.unwrap().unwrap());
        assert_eq!(found, [found[0]; 128], "the ranges saw different revisions");
        // Even a blocking read lets a few puts complete before its response arrives.
        if keys - found[0] > 10 {
            break;
        }
        assert!(attempt < 10, "puts had to wait");
    }

    // A compaction during a read does not affect its result.
    let reads = read();
    while !reads.is_finished() {
        let revision = client.put("a", "1").await.unwrap();
        client.compact(revision).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(counts(reads.await.unwrap().unwrap()), [keys; 128]);
}
