//! Oversized requests, the health service and the version.

use chainfire::api::PutRequest;
use serde_json::{Value, json};
use test_support::http;
use test_support::wait::wait_for_async;

use super::pair;
use crate::support::client::Failure;

#[tokio::test(flavor = "multi_thread")]
async fn oversized_put_gets_the_error_of_etcd() {
    let Some(pair) = pair().await else { return };
    let value = vec![b'x'; 5_000_000].into();
    let put = PutRequest { key: "a".into(), value, ..PutRequest::default() };
    let text = "grpc: received message larger than max (5000008 vs. 2097152)";
    for client in &pair.both.0 {
        assert_eq!(client.call::<()>("KV/Put", &put).await, Err(Failure::Refused(text.to_owned())));
    }
    let body = json!({ "key": "YQ==", "value": "eHh4".repeat(1_100_000) }).to_string();
    for address in pair.addresses {
        let (code, text) = http::post("/v3/kv/put", &body).send(address).unwrap();
        assert!(code == 429 && text.contains("received message larger than max"), "{code} {text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn health_can_be_watched() {
    let Some(pair) = pair().await else { return };
    for client in &pair.both.0 {
        let mut stream = client.begin("/grpc.health.v1.Health/Watch", &(), true).await.unwrap();
        // The response has the layout of `Int32Value`, and 1 is SERVING.
        while stream.next::<i32>().await.unwrap().unwrap() != 1 {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn version_status_and_probes_are_those_of_etcd_3_6() {
    let Some(pair) = pair().await else { return };
    let version = json!({ "etcdserver": "3.6.17", "etcdcluster": "3.6.0", "storage": "3.6.0" });
    let status = [
        ("version", json!("3.6.17")),
        ("storageVersion", json!("3.6.0")),
        ("dbSizeQuota", json!("2147483648")),
        ("downgradeInfo", json!({})),
    ];
    for address in pair.addresses.into_iter().skip(usize::from(pair.is_old())) {
        let page = |path: &str| http::get(path).send(address).unwrap();
        let parsed = |(_, body): (u16, String)| serde_json::from_str::<Value>(&body).unwrap();
        // etcd sets its storage version some time after its start.
        wait_for_async("the version is set", async || parsed(page("/version")) == version).await;
        let found = parsed(http::post("/v3/maintenance/status", "").send(address).unwrap());
        status.iter().for_each(|(key, value)| assert_eq!(&found[key], value));
        for path in ["/livez/serializable_read", "/readyz/linearizable_read", "/readyz/non_learner"]
        {
            let passes = async || page(path) == (200, "ok\n".to_owned());
            wait_for_async(path, passes).await;
        }
        assert_eq!(page("/livez/linearizable_read").0, 404);
    }
}
