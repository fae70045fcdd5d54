//! The JSON gateway.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::{Value, json};
use test_support::http;

use super::pair;

/// The paths and bodies to post, in order. Keys and values are in Base64.
const REQUESTS: [(&str, &str); 52] = [
    ("kv/put", r#"{"key":"YQ==","value":"MQ=="}"#),
    ("kv/put", r#"{"key":"YQ==","value":"Mg==","prev_kv":true,"later":[1]}"#),
    ("kv/put", r#"{"key":"Yg==","value":null}"#),
    ("kv/put", r#"{"value":"MQ=="}"#),
    ("kv/put", r#"{"key":"YQ==","lease":"7"}"#),
    ("kv/range", r#"{"key":"YQ=="}"#),
    ("kv/range", r#"{"key":"YQ==","rangeEnd":"eg==","sort_order":"DESCEND","limit":"1"}"#),
    ("kv/range", r#"{"key":"YQ==","range_end":"eg==","sort_target":4,"keys_only":true}"#),
    ("kv/range", r#"{"key":"YQ==","revision":99}"#),
    ("kv/range", ""),
    (
        "kv/txn",
        r#"{"compare":[{"key":"YQ==","target":"CREATE","create_revision":"0"}],
        "failure":[{"request_range":{"key":"YQ=="}},{"request_delete_range":{"key":"Yg=="}}]}"#,
    ),
    (
        "kv/txn",
        r#"{"compare":[{"key":"YQ==","target":"MOD","result":"GREATER","mod_revision":2}],
        "success":[{"request_put":{"key":"Yw==","value":"MQ=="}}]}"#,
    ),
    ("kv/deleterange", r#"{"key":"Yw==","prev_kv":true}"#),
    ("kv/compaction", r#"{"revision":3}"#),
    ("kv/range", r#"{"key":"YQ==","revision":2}"#),
    ("lease/grant", r#"{"ID":7,"TTL":"1000"}"#),
    ("lease/grant", r#"{"ID":7,"TTL":"1000"}"#),
    ("kv/put", r#"{"key":"YQ==","lease":"7"}"#),
    ("lease/keepalive", r#"{"ID":"7"}"#),
    ("lease/keepalive", r#"{"ID":8}"#),
    ("lease/keepalive", r#"{"ID":7} {"ID":8}"#),
    ("lease/keepalive", ""),
    ("lease/leases", "{}"),
    ("kv/lease/leases", "{}"),
    ("lease/revoke", r#"{"ID":7}"#),
    ("kv/lease/revoke", r#"{"ID":7}"#),
    ("lease/timetolive", r#"{"ID":7}"#),
    ("auth/authenticate", r#"{"name":"a","password":"b"}"#),
    ("kv/put", r#"{"key":"YQ==","value":"+/+/"}"#),
    ("kv/put", r#"{"key":"YR==","value":"MR=="}"#),
    ("kv/range", r#"{"key":"YQ==","limit":1.5}"#),
    ("kv/range", r#"{"key":"YQ==","limit":""}"#),
    ("kv/range", r#"{"key":"YQ==","keys_only":"true"}"#),
    ("kv/range", r#"{"KEY":"YQ=="}"#),
    ("kv/range", r#"{"key":"YQ==","later":{"a":[{"b":null}]}}"#),
    ("kv/txn", r#"{"success":[{"requestRange":{"key":"YQ=="}}]}"#),
    ("kv/txn", r#"{"success":[{"request_range":null}]}"#),
    ("cluster/member/add", "{}"),
    ("cluster/member/add", r#"{"peerURLs":["nonsense"]}"#),
    ("cluster/member/remove", r#"{"ID":"7"}"#),
    ("cluster/member/update", "{}"),
    ("cluster/member/update", r#"{"ID":7,"peerURLs":["http://127.0.0.1:1"]}"#),
    ("cluster/member/promote", r#"{"ID":7}"#),
    ("maintenance/defragment", "{}"),
    ("maintenance/hash", "{}"),
    ("maintenance/transfer-leadership", r#"{"targetID":"7"}"#),
    ("auth/disable", "{}"),
    ("auth/user/list", "{}"),
    ("auth/role/list", "{}"),
    ("kv/range", "[]"),
    ("kv/range", r#"{"key":"*"}"#),
    ("kv/range", r#"{"key":"#),
];

/// Input that ChainFire and etcd 3.4 parse, and 3.6 does not.
const LENIENT: [(&str, &str); 3] = [
    ("kv/put", r#"{"key":"Y\nQ==\r\n","value":"MQ=="} and more"#),
    ("kv/range", r#"{"key":"YQ==","limit":" 1"}"#),
    ("kv/range", "null"),
];

/// Parses a response, and removes cluster-specific fields and the wording of parse errors.
pub(super) fn normalize((code, text): (u16, String)) -> (u16, Vec<Value>) {
    let messages = serde_json::Deserializer::from_str(&text).into_iter();
    // ChainFire, like etcd 3.4, maps FAILED_PRECONDITION to 412.
    let code = if code == 412 { 400 } else { code };
    (code, messages.map(|m| normalize_message(m.unwrap())).collect())
}

fn normalize_message(mut value: Value) -> Value {
    // ChainFire, like etcd 3.4, has further keys in an error.
    if let Some(error) = [&value, &value["error"]].into_iter().find(|e| e["message"].is_string()) {
        let code = error.get("code").unwrap_or(&error["grpc_code"]);
        let is_malformed = code == 3 && !error["message"].to_string().contains("etcdserver:");
        return if is_malformed { json!("malformed") } else { json!([code, error["message"]]) };
    }
    for key in ["hash", "token"] {
        value.get_mut(key).map(Value::take);
    }
    for pointer in ["/header", "/result/header"] {
        if let Some(header) = value.pointer_mut(pointer).and_then(|header| header.as_object_mut()) {
            header.retain(|name, _| name == "revision");
        }
    }
    // etcd omits the header of some responses that have no revision.
    if value["header"] == json!({}) { json!({}) } else { value }
}

/// etcd can leave a membership change that closely follows another without a reply.
fn post_to_etcd(address: SocketAddr, path: &str, body: &str) -> (u16, String) {
    if path.starts_with("/v3/cluster/member/") {
        let request = http::post(path, body).timeout(Duration::from_secs(5));
        if let Ok(reply) = request.send(address) {
            return reply;
        }
    }
    http::post(path, body).send(address).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn json_is_answered_as_etcds_gateway_answers() {
    let Some(pair) = pair().await else { return };
    let mut differences = Vec::new();
    for (path, body) in REQUESTS.into_iter().chain(LENIENT.into_iter().filter(|_| pair.is_old())) {
        let [etcd, chainfire] = pair.addresses;
        let theirs = normalize(post_to_etcd(etcd, &format!("/v3/{path}"), body));
        let ours = normalize(http::post(&format!("/v3/{path}"), body).send(chainfire).unwrap());
        if ours != theirs {
            differences.push(format!("{path} {body}\nours   {ours:?}\ntheirs {theirs:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
