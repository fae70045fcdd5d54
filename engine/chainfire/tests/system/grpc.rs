//! Edge cases of the gRPC, JSON and HTTP endpoints.

use std::io::{BufRead, BufReader, Read, Write};

use chainfire::api::request_op::Request;
use chainfire::api::watch_request::RequestUnion;
use chainfire::api::*;
use test_support::http;
use test_support::temp_dir;
use test_support::wait::wait_for_async;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::support::client::{Failure, Stream, range_of, txn_of, watch_of};
use crate::support::cluster::{Cluster, Kind};
use crate::support::server::LocalServer;

fn refused<R>(text: &str) -> Result<R, Failure> {
    Err(Failure::Refused(text.to_owned()))
}

fn watch(key: &str, range_end: &str, watch_id: i64, start_revision: i64) -> WatchRequest {
    let create = WatchCreateRequest { watch_id, ..watch_of(key, range_end, start_revision) };
    WatchRequest { request_union: Some(RequestUnion::Create(create)) }
}

/// Sends an HTTP/1.1 request, and returns the whole response.
async fn get(mut stream: impl Read + Write + Send + 'static, path: &'static str) -> String {
    let exchange = move || {
        write!(stream, "GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").unwrap();
        std::io::read_to_string(stream).unwrap()
    };
    tokio::task::spawn_blocking(exchange).await.unwrap()
}

async fn receive(stream: &mut Stream) -> WatchResponse {
    stream.next().await.unwrap().unwrap()
}

#[tokio::test]
async fn a_watch_goes_on_when_its_client_has_no_more_wishes() {
    let node = LocalServer::start().await;
    let first = node.client.put("a", "1").await.unwrap();
    let mut stream = node.client.watch(watch_of("a", "", first)).await.unwrap();
    stream.close_send();
    assert!(receive(&mut stream).await.created);
    assert_eq!(receive(&mut stream).await.events.len(), 1, "a past event");
    node.client.put("a", "2").await.unwrap();
    assert_eq!(receive(&mut stream).await.events.len(), 1, "a new event");
}

#[tokio::test]
async fn a_watch_that_cannot_be_is_refused_and_one_of_the_past_keeps_its_number() {
    let node = LocalServer::start().await;
    let mut stream = node.client.watch(watch_of("b", "a", 0)).await.unwrap();
    let rejection = |response: WatchResponse| {
        assert!(response.created && response.canceled && response.watch_id == -1);
        assert!(response.header.unwrap().revision > 0);
        response.cancel_reason
    };
    assert_eq!(rejection(receive(&mut stream).await), "mvcc: watcher range is empty");
    stream.send(&watch("b", "b", 0, 0));
    assert_eq!(rejection(receive(&mut stream).await), "mvcc: watcher range is empty");

    let last = node.client.put("a", "1").await.unwrap();
    node.client.compact(last).await.unwrap();
    stream.send(&watch("a", "", 5, 1));
    assert!(receive(&mut stream).await.created);
    let ended = receive(&mut stream).await;
    assert!(ended.canceled && ended.compact_revision == last && ended.watch_id == 5);
    stream.send(&watch("a", "", 5, 0));
    let duplicate = "mvcc: duplicate watch ID provided on the WatchStream";
    assert_eq!(rejection(receive(&mut stream).await), duplicate);
    let cancel = RequestUnion::Cancel(WatchCancelRequest { watch_id: 5 });
    stream.send(&WatchRequest { request_union: Some(cancel) });
    assert!(receive(&mut stream).await.canceled);
    stream.send(&watch("a", "", 5, 0));
    let again = receive(&mut stream).await;
    assert!(again.created && !again.canceled);
}

/// A client resumes from the revision of a progress notification, even one from a lagging member.
#[tokio::test]
async fn no_watch_is_told_of_progress_to_before_its_start() {
    let node = LocalServer::start().await;
    let last = node.client.put("a", "0").await.unwrap();
    let progress = || {
        let progress = RequestUnion::Progress(WatchProgressRequest {});
        WatchRequest { request_union: Some(progress) }
    };
    let mut stream = node.client.watch(watch_of("a", "", last + 2)).await.unwrap();
    assert!(receive(&mut stream).await.created);
    stream.send(&progress());
    stream.send(&watch("b", "", 0, 0));
    assert!(receive(&mut stream).await.created, "progress was reported too early");
    // Progress up to the revision just before the start is harmless.
    assert_eq!(node.client.put("a", "1").await, Ok(last + 1));
    stream.send(&progress());
    let response = receive(&mut stream).await;
    assert_eq!((response.watch_id, response.header.unwrap().revision), (-1, last + 1));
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
    let renewal = |n: i64| LeaseKeepAliveRequest { id: 1 + n * 7 % 60 };
    let mut stream = node.client.stream("Lease/LeaseKeepAlive", &renewal(0)).await.unwrap();
    (1..300).for_each(|n| stream.send(&renewal(n)));
    stream.close_send();
    for n in 0..300 {
        let response: LeaseKeepAliveResponse = stream.next().await.unwrap().unwrap();
        assert_eq!(response.id, renewal(n).id);
        // The response for an unknown lease has a revision too.
        assert!(response.header.unwrap().revision >= revision);
        assert!(response.id <= 50 || response.ttl == 0);
    }
    assert_eq!(stream.next::<LeaseKeepAliveResponse>().await, Ok(None));
}

#[tokio::test]
async fn transactions_within_each_other_are_done_or_are_too_deep_for_the_log() {
    let node = LocalServer::start().await;
    let nested = |depth: usize| {
        let put = PutRequest { key: format!("{depth}").into(), ..Default::default() };
        (1..depth).fold(txn_of([Request::Put(put)]), |inner, _| txn_of([Request::Txn(inner)]))
    };
    let too_deep = node.client.txn(&nested(41)).await;
    assert_eq!(too_deep, refused("etcdserver: transactions nested more than 40 levels deep"));
    assert!(node.client.txn(&nested(40)).await.unwrap().succeeded);
    assert!(node.client.get("40").await.unwrap().is_some());
    let mut gap = nested(2);
    gap.failure.push(RequestOp::default());
    let empty = node.client.txn(&gap).await;
    assert_eq!(empty, refused("etcdserver: key not found"));
}

#[tokio::test]
async fn a_short_transaction_cannot_ask_for_everything_a_thousand_times() {
    let node = LocalServer::start().await;
    for key in ["a", "b", "c"] {
        node.client.put(key, &"v".repeat(1 << 20)).await.unwrap();
    }
    let times = |request, count| txn_of(vec![request; count]);
    let all = range_of("a", "z");
    let nested = times(Request::Txn(times(Request::Range(all.clone()), 32)), 32);
    let many = node.client.txn(&nested).await;
    assert_eq!(many, refused("etcdserver: too many operations in txn request"));
    let long = node.client.txn(&times(Request::Range(all), 128)).await;
    assert!(format!("{:?}", long.err()).contains("longer than 256 MiB"));
}

#[tokio::test]
async fn who_brings_a_password_learns_that_none_is_needed() {
    let node = LocalServer::start().await;
    let request = AuthRequest {};
    let response = node.client.call::<AuthResponse>("Auth/Authenticate", &request).await;
    assert_eq!(response, refused("etcdserver: authentication is not enabled"));
    let users = node.client.call::<AuthResponse>("Auth/UserList", &request).await;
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
    let page = |path| get(test_support::connect(node.address), path);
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
    // `etcdctl check datascale` reads this metric.
    let memory = metrics.lines().find_map(|l| l.strip_prefix("process_resident_memory_bytes "));
    assert!(memory.unwrap().parse::<u64>().unwrap() > 1 << 20);
    assert!(page("/other").await.starts_with("HTTP/1.1 404"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_in_json_goes_on_line_by_line() {
    let node = LocalServer::start().await;
    let watch = r#"{"create_request":{"key":"YQ=="}}"#;
    let mut lines =
        BufReader::new(http::post("/v3/watch", watch).open(node.address).unwrap()).lines();
    let mut next = |text: &str| lines.find(|line| line.as_ref().unwrap().contains(text)).unwrap();
    next(r#""created":true"#).unwrap();
    for value in ["MQ==", "Mg=="] {
        let put = format!(r#"{{"key":"YQ==","value":"{value}"}}"#);
        assert_eq!(http::post("/v3/kv/put", &put).send(node.address).unwrap().0, 200);
        assert!(next(value).unwrap().starts_with(r#"{"result":{"header":{"#));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_in_json_that_fails_at_once_says_so_by_its_code() {
    // The second member never starts, so there is no leader.
    let cluster = Cluster::prepare(Kind::ChainFire, 2, "");
    let _server = cluster.serve(0).await;
    let (code, text) =
        http::post("/v3/lease/keepalive", r#"{"ID":7}"#).send(cluster.clients[0]).unwrap();
    assert!(code == 503 && text.contains(r#""http_code":503"#), "{code} {text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn members_come_and_go_and_a_backup_is_taken_in_json() {
    let node = LocalServer::start().await;
    let json = |path: &str, body: &str| {
        let (code, text) = http::post(path, body).send(node.address).unwrap();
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
    assert!(json("/v3/maintenance/hashkv", "{}")["hash"].is_u64());
    // Later versions of etcd also accept URL-safe Base64, and missing padding.
    json("/v3/kv/put", r#"{"key":"YQ","value":"-_8"}"#);
    assert_eq!(json("/v3/kv/range", r#"{"key":"YQ=="}"#)["kvs"][0]["value"], "+/8=");
    assert!(json("/v3/maintenance/snapshot", "{}")["result"]["blob"].is_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn who_speaks_no_grpc_gets_no_answer_in_it() {
    let node = LocalServer::start().await;
    let stream = tokio::net::TcpStream::connect(node.address).await.unwrap();
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let request = tonic::codegen::http::Request::post(format!("http://{}/v3/other", node.address));
    let (response, _) = client.send_request(request.body(()).unwrap(), true).unwrap();
    assert_eq!(response.await.unwrap().status(), 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_speak_tls_without_http_2() {
    let dir = temp_dir();
    let path = |name: &str| dir.path().join(name);
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(path("cert"), own.cert.pem()).unwrap();
    std::fs::write(path("key"), own.signing_key.serialize_pem()).unwrap();
    let settings = format!("client_tls = {{ cert = {:?}, key = {:?} }}", path("cert"), path("key"));
    let cluster = Cluster::prepare(Kind::ChainFire, 1, &settings);
    let (_server, client) = (cluster.serve(0).await, cluster.clients[0]);
    let mut roots = RootCertStore::empty();
    roots.add(own.cert.der().clone()).unwrap();
    #[allow(deprecated, reason = "its replacement needs the ring provider, deprecated as well")]
    let mut tls = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    let tls = ClientConnection::new(tls.into(), client.ip().into()).unwrap();
    let text = get(StreamOwned::new(tls, test_support::connect(client)), "/version").await;
    assert!(text.starts_with("HTTP/1.1 200"), "{text}");
}
