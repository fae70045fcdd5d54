//! Authentication, locks and elections, from the scripts beside this file.
//!
//! A line has a user (`-` for none), a path and a JSON body, in which `<text>` stands for Base64.
//! Where etcd 3.4 differs, `=>` gives a part of the reply of 3.6, and 3.4 does not get the request.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;
use test_support::http;

use super::gateway::normalize;
use super::pair;

fn expand(body: &str) -> String {
    let part = |(index, text): (usize, &str)| match index % 2 {
        0 => text.to_owned(),
        _ => format!("{:?}", BASE64_STANDARD.encode(text.replace("\\0", "\0"))),
    };
    body.split(['<', '>']).enumerate().map(part).collect()
}

async fn run(script: &str) {
    let Some(pair) = pair().await else { return };
    let (is_old, mut tokens, mut differences) = (pair.is_old(), BTreeMap::new(), Vec::new());
    for line in script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (request, expected) = line.split_once(" => ").unwrap_or((line, ""));
        let [user, path, body] = Vec::from_iter(request.splitn(3, ' ')).try_into().unwrap();
        let body = expand(body);
        let mut post = |address| {
            let mut call = http::post(&format!("/v3/{path}"), &body);
            if user != "-" {
                let token = tokens.get(&(address, user)).map_or("unknown.1", String::as_str);
                call = call.header("Authorization", token);
            }
            let reply = call.send(address).unwrap();
            if let Some(token) = serde_json::from_str::<Value>(&reply.1).unwrap()["token"].as_str()
            {
                let name = request.split('"').nth(3).unwrap();
                tokens.insert((address, name), token.to_owned());
            }
            normalize(reply)
        };
        let ours = post(pair.addresses[1]);
        let theirs = (!is_old || expected.is_empty()).then(|| post(pair.addresses[0]));
        let is_expected = ours.1[0].to_string().contains(expected);
        if !is_expected || theirs.as_ref().is_some_and(|theirs| *theirs != ours) {
            differences.push(format!("{line}\nours   {ours:?}\ntheirs {theirs:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn authentication_is_that_of_etcd() {
    run(include_str!("auth.txt")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_and_elections_are_those_of_etcd() {
    run(include_str!("concurrency.txt")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_since_etcd_3_4_are_followed() {
    run(r#"
- kv/range {"key":<a>,"sort_order":9} => invalid sort option
- kv/range {"key":<a>,"sort_order":-1} => invalid sort option
- kv/range {"key":<a>,"sort_target":5} => invalid sort option
- kv/txn {"failure":[{"request_range":{"key":<a>,"sort_order":3}}]} => invalid sort option
- kv/range {"key":<a>,"sort_order":"2"} => revision
- kv/range {"key":<a>,"limit":1.0} => revision
- maintenance/alarm {} => revision
- maintenance/alarm {"action":"GET","memberID":7,"alarm":"NOSPACE"} => revision
- maintenance/alarm {"action":"DEACTIVATE","alarm":1} => revision
"#)
    .await;
}
