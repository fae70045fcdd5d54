//! Edge cases of the gRPC, JSON and HTTP endpoints.

use std::io::{BufRead, BufReader, Read, Write};

use chainfire::api::request_op::Request;
use chainfire::api::watch_request::RequestUnion;
use chainfire::api::*;
use chainfire::{Config, NodeEntry, Server};
use test_support::temp_dir;
use test_support::wait::wait_for_async;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::support::client::{Answers, Failure};
use crate::support::server::LocalServer;
use crate::support::{addresses, post, posting};

fn refused<R>(text: &str) -> Result<R, Failure> {
    Err(Failure::Refused(text.to_owned()))
}

fn watch(key: &str, range_end: &str, watch_id: i64, start_revision: i64) -> WatchRequest {
    let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
    let create =
        WatchCreateRequest { key, range_end, watch_id, start_revision, ..Default::default() };
    WatchRequest { request_union: Some(RequestUnion::Create(create)) }
}

async fn told(answers: &mut Answers) -> WatchResponse {
    answers.next().await.unwrap().unwrap()
}

#[tokio::test]
async fn a_watch_goes_on_when_its_client_has_no_more_wishes() {
    let node = LocalServer::start().await;
    let first = node.client.put("a", "1").await.unwrap();
    let mut answers = node.client.stream("Watch/Watch", &watch("a", "", 0, first)).await.unwrap();
    answers.end_wishes();
    assert!(told(&mut answers).await.created);
    assert_eq!(told(&mut answers).await.events.len(), 1, "what was before");
    node.client.put("a", "2").await.unwrap();
    assert_eq!(told(&mut answers).await.events.len(), 1, "what comes later");
}

#[tokio::test]
async fn a_watch_that_cannot_be_is_refused_and_one_of_the_past_keeps_its_number() {
    let node = LocalServer::start().await;
    let mut answers = node.client.stream("Watch/Watch", &watch("b", "a", 0, 0)).await.unwrap();
    let no_such = |answer: WatchResponse| {
        assert!(answer.created && answer.canceled && answer.watch_id == -1);
        assert!(answer.header.unwrap().revision > 0);
        answer.cancel_reason
    };
    assert_eq!(no_such(told(&mut answers).await), "mvcc: watcher range is empty");
    answers.wish(&watch("b", "b", 0, 0));
    assert_eq!(no_such(told(&mut answers).await), "mvcc: watcher range is empty");

    let last = node.client.put("a", "1").await.unwrap();
    let compact = CompactionRequest { revision: last, physical: false };
    node.client.call::<CompactionResponse>("KV/Compact", &compact).await.unwrap();
    answers.wish(&watch("a", "", 5, 1));
    assert!(told(&mut answers).await.created);
    let ended = told(&mut answers).await;
    assert!(ended.canceled && ended.compact_revision == last && ended.watch_id == 5);
    answers.wish(&watch("a", "", 5, 0));
    let duplicate = "mvcc: duplicate watch ID provided on the WatchStream";
    assert_eq!(no_such(told(&mut answers).await), duplicate);
    let cancel = RequestUnion::Cancel(WatchCancelRequest { watch_id: 5 });
    answers.wish(&WatchRequest { request_union: Some(cancel) });
    assert!(told(&mut answers).await.canceled);
    answers.wish(&watch("a", "", 5, 0));
    let again = told(&mut answers).await;
    assert!(again.created && !again.canceled);
}

/// A client takes progress for the place to go on from, on a member that is behind as well.
#[tokio::test]
async fn no_watch_is_told_of_progress_to_before_its_start() {
    let node = LocalServer::start().await;
    let last = node.client.put("a", "0").await.unwrap();
    let progress = || {
        let progress = RequestUnion::Progress(WatchProgressRequest {});
        WatchRequest { request_union: Some(progress) }
    };
    let start = watch("a", "", 0, last + 2);
    let mut answers = node.client.stream("Watch/Watch", &start).await.unwrap();
    assert!(told(&mut answers).await.created);
    answers.wish(&progress());
    answers.wish(&watch("b", "", 0, 0));
    assert!(told(&mut answers).await.created, "nothing was said before");
    // What came before the start the client knows.
    assert_eq!(node.client.put("a", "1").await, Ok(last + 1));
    answers.wish(&progress());
    let told = told(&mut answers).await;
    assert_eq!((told.watch_id, told.header.unwrap().revision), (-1, last + 1));
}

#[tokio::test]
async fn signs_of_life_are_answered_in_their_order_and_no_lease_is_too_short() {
    let node = LocalServer::start().await;
    for id in 1..=50 {
        let grant = LeaseGrantRequest { id, ttl: id - 3 };
        let granted = node.client.call::<LeaseGrantResponse>("Lease/LeaseGrant", &grant).await;
        assert_eq!(granted.unwrap().ttl, (id - 3).max(2));
    }
    let revision = node.client.put("a", "1").await.unwrap();
    let sign = |n: i64| LeaseKeepAliveRequest { id: 1 + n * 7 % 60 };
    let mut answers = node.client.stream("Lease/LeaseKeepAlive", &sign(0)).await.unwrap();
    (1..300).for_each(|n| answers.wish(&sign(n)));
    answers.end_wishes();
    for n in 0..300 {
        let answer: LeaseKeepAliveResponse = answers.next().await.unwrap().unwrap();
        assert_eq!(answer.id, sign(n).id);
        // Of a lease that is not there as well.
        assert!(answer.header.unwrap().revision >= revision);
        assert!(answer.id <= 50 || answer.ttl == 0);
    }
    assert_eq!(answers.next::<LeaseKeepAliveResponse>().await, Ok(None));
}

#[tokio::test]
async fn transactions_within_each_other_are_done_or_are_too_deep_for_the_log() {
    let node = LocalServer::start().await;
    let nested = |depth: usize| {
        let put = PutRequest { key: format!("{depth}").into(), ..Default::default() };
        let within = |request, _| {
            let success = vec![RequestOp { request: Some(request) }];
            Request::Txn(TxnRequest { success, ..Default::default() })
        };
        match (0..depth).fold(Request::Put(put), within) {
            Request::Txn(txn) => txn,
            other => panic!("{other:?}"),
        }
    };
    let too_deep = node.client.call::<TxnResponse>("KV/Txn", &nested(41)).await;
    assert_eq!(too_deep, refused("etcdserver: transactions nested more than 40 levels deep"));
    assert!(node.client.call::<TxnResponse>("KV/Txn", &nested(40)).await.unwrap().succeeded);
    assert!(node.client.get("40").await.unwrap().is_some());
    let mut gap = nested(2);
    gap.failure.push(RequestOp::default());
    let empty = node.client.call::<TxnResponse>("KV/Txn", &gap).await;
    assert_eq!(empty, refused("etcdserver: key not found"));
}

#[tokio::test]
async fn a_short_transaction_cannot_ask_for_everything_a_thousand_times() {
    let node = LocalServer::start().await;
    for key in ["a", "b", "c"] {
        node.client.put(key, &"v".repeat(1 << 20)).await.unwrap();
    }
    let times = |request, count| {
        let success = vec![RequestOp { request: Some(request) }; count];
        TxnRequest { success, ..TxnRequest::default() }
    };
    let all = RangeRequest { key: "a".into(), range_end: "z".into(), ..RangeRequest::default() };
    let nested = times(Request::Txn(times(Request::Range(all.clone()), 32)), 32);
    let many = node.client.call::<TxnResponse>("KV/Txn", &nested).await;
    assert_eq!(many, refused("etcdserver: too many operations in txn request"));
    let long = node.client.call::<TxnResponse>("KV/Txn", &times(Request::Range(all), 128)).await;
    assert!(format!("{:?}", long.err()).contains("longer than 256 MiB"));
}

#[tokio::test]
async fn who_brings_a_password_learns_that_none_is_needed() {
    let node = LocalServer::start().await;
    let asked = AuthRequest {};
    let told = node.client.call::<AuthResponse>("Auth/Authenticate", &asked).await;
    assert_eq!(told, refused("etcdserver: authentication is not enabled"));
    let users = node.client.call::<AuthResponse>("Auth/UserList", &asked).await;
    assert!(users.unwrap().header.is_some());
}

#[tokio::test]
async fn probes_and_monitors_learn_how_the_node_is() {
    /// `HealthCheckResponse` of `grpc.health.v1`.
    #[derive(Clone, PartialEq, prost::Message)]
    struct Health {
        #[prost(int32, tag = "1")]
        status: i32,
    }

    let node = LocalServer::start().await;
    let health = node.client.call("/grpc.health.v1.Health/Check", &AuthRequest {}).await;
    assert_eq!(health, Ok(Health { status: 1 }));
    let address = node.address;
    let page = async |path: &'static str| {
        let read = move || {
            let mut stream = test_support::connect(address);
            write!(stream, "GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").unwrap();
            let mut text = String::new();
            stream.read_to_string(&mut text).unwrap();
            text
        };
        tokio::task::spawn_blocking(read).await.unwrap()
    };
    let health = page("/health").await;
    assert!(health.starts_with("HTTP/1.1 200") && health.ends_with(r#"{"health":"true"}"#));
    assert!(page("/version").await.contains("etcdserver"));
    let changed = "\netcd_server_leader_changes_seen_total 1\n";
    wait_for_async("a leader was seen", async || page("/metrics").await.contains(changed)).await;
    let metrics = page("/metrics").await;
    assert!(metrics.contains("\netcd_server_has_leader 1\n"));
    for name in metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let (name, _) = name.split_once(' ').unwrap();
        assert!(metrics.contains(&format!("# HELP {name} ")), "{name} has no help text");
    }
    // `etcdctl check datascale` wants it.
    let memory = metrics.lines().find_map(|l| l.strip_prefix("process_resident_memory_bytes "));
    assert!(memory.unwrap().parse::<u64>().unwrap() > 1 << 20);
    assert!(page("/other").await.starts_with("HTTP/1.1 404"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_in_json_goes_on_line_by_line() {
    let node = LocalServer::start().await;
    let watch = r#"{"create_request":{"key":"YQ=="}}"#;
    let mut lines = BufReader::new(posting(node.address, "/v3/watch", watch)).lines();
    let mut next = |text: &str| lines.find(|line| line.as_ref().unwrap().contains(text)).unwrap();
    next(r#""created":true"#).unwrap();
    for value in ["MQ==", "Mg=="] {
        let put = format!(r#"{{"key":"YQ==","value":"{value}"}}"#);
        assert_eq!(post(node.address, "/v3/kv/put", &put).0, 200);
        assert!(next(value).unwrap().starts_with(r#"{"result":{"header":{"#));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_in_json_that_fails_at_once_says_so_by_its_code() {
    let (all, folder) = (addresses(4), temp_dir());
    let entry = |id, at| NodeEntry { id, client: all[at], peer: all[at + 1] };
    // The other one never starts: nobody leads.
    let config = Config::new(1, "alone", folder.path(), vec![entry(1, 0), entry(2, 2)]);
    let _server = Server::start(&config).await.unwrap();
    let (code, text) = post(all[0], "/v3/lease/keepalive", r#"{"ID":7}"#);
    assert!(code == 503 && text.contains(r#""http_code":503"#), "{code} {text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn members_come_and_go_and_a_backup_is_taken_in_json() {
    let node = LocalServer::start().await;
    let json = |path: &str, body: &str| {
        let (code, text) = post(node.address, path, body);
        assert_eq!(code, 200, "{path} {body} {text}");
        serde_json::from_str::<serde_json::Value>(text.lines().next().unwrap()).unwrap()
    };
    let add = r#"{"peerURLs":["http://127.0.0.1:1"],"isLearner":true}"#;
    let added = json("/v3/cluster/member/add", add);
    let id = added["member"]["ID"].as_str().unwrap();
    assert_eq!(added["members"].as_array().unwrap().len(), 2);
    let remove = format!(r#"{{"ID":"{id}"}}"#);
    let left = json("/v3/cluster/member/remove", &remove);
    assert_eq!(left["members"].as_array().unwrap().len(), 1);
    assert!(json("/v3/maintenance/snapshot", "{}")["result"]["blob"].is_string());
    assert!(json("/v3/maintenance/hashkv", "{}")["hash"].is_u64());
    // Later versions of etcd take Base64 for names of files as well, and without its end.
    json("/v3/kv/put", r#"{"key":"YQ","value":"-_8"}"#);
    assert_eq!(json("/v3/kv/range", r#"{"key":"YQ=="}"#)["kvs"][0]["value"], "+/8=");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_speaks_no_grpc_gets_no_answer_in_it() {
    let node = LocalServer::start().await;
    let stream = tokio::net::TcpStream::connect(node.address).await.unwrap();
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let request = tonic::codegen::http::Request::post(format!("http://{}/v3/other", node.address));
    let (answer, _) = client.send_request(request.body(()).unwrap(), true).unwrap();
    assert_eq!(answer.await.unwrap().status(), 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_speak_tls_without_http_2() {
    let folder = temp_dir();
    let path = |name: &str| folder.path().join(name);
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(path("cert"), own.cert.pem()).unwrap();
    std::fs::write(path("key"), own.signing_key.serialize_pem()).unwrap();
    let (all, data) = (addresses(2), path("data"));
    let (client, peer, cert, key) = (all[0], all[1], path("cert"), path("key"));
    let text = format!(
        "node = 1\ncluster = 'tls'\ndata = {data:?}\n\
        nodes = [{{ id = 1, peer = '{peer}', client = '{client}' }}]\n\
        client_tls = {{ cert = {cert:?}, key = {key:?} }}"
    );
    std::fs::write(path("toml"), text).unwrap();
    let _server = Server::start(&Config::read(&path("toml")).unwrap()).await.unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(own.cert.der().clone()).unwrap();
    let mut tls = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    let read = move || {
        let tls = ClientConnection::new(tls.into(), client.ip().into()).unwrap();
        let mut stream = StreamOwned::new(tls, test_support::connect(client));
        write!(stream, "GET /version HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        text
    };
    let text = tokio::task::spawn_blocking(read).await.unwrap();
    assert!(text.starts_with("HTTP/1.1 200"), "{text}");
}
