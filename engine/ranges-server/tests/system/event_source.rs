//! Watches of a client that follows the standard for `EventSource`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;

use test_support::http;
use test_support::ports::port_with;
use test_support::wait::wait_for;

use crate::node::spawn;

const ACCEPT: &[(&str, &str)] = &[("Accept", "text/event-stream")];

/// Returns a response up to its first data, or to the end of its error.
fn watch(port: u16, parameters: &str, headers: &[(&str, &str)]) -> String {
    let request = http::get(&format!("/v1/watch/a?{parameters}")).headers(headers);
    let stream = request.open((Ipv4Addr::LOCALHOST, port).into()).unwrap();
    let mut response = String::new();
    for line in BufReader::new(stream).lines().map(Result::unwrap) {
        response += &format!("{line}\n");
        if line.starts_with("data:") {
            break;
        }
    }
    response
}

#[test]
fn an_event_source_goes_on_through_an_outage() {
    let (dir, port) = (test_support::temp_dir(), port_with(&[1, 100, 101, 200, 201]));
    let nodes = format!("1 = '127.0.0.1:{}'\n2 = '127.0.0.1:{}'", port + 100, port + 101);
    let text = format!("data = 'data-{{node}}'\ncores = 1\n[nodes]\n{nodes}");
    fs::write(dir.path().join("node.toml"), text).unwrap();
    let start =
        |node| spawn(dir.path(), &format!("start --config node.toml --node {node}"), "is up");
    let (_first, http) = (start(1), port + 200);
    // Any other status or type would close it for good.
    let reconnect = || {
        let response = watch(http, "timeout=1s", ACCEPT);
        assert!(response.starts_with("HTTP/1.0 200"), "{response}");
        assert!(response.contains("content-type: text/event-stream"), "{response}");
        response
    };
    let response = reconnect();
    assert!(response.contains("event: failed") && response.contains("unavailable"), "{response}");
    assert!(watch(http, "timeout=1s", &[]).starts_with("HTTP/1.0 503"));
    assert!(watch(http, "query=1", ACCEPT).starts_with("HTTP/1.0 400"));

    let _second = start(2);
    wait_for("the watch goes on", || reconnect().ends_with("data: null\n"));
}
