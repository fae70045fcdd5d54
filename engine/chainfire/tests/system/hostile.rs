//! Slow and idle clients must not disrupt other clients.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use test_support::restrictions::with_file_limit;
use test_support::wait::wait_for_async;

use crate::support::client::Client;
use crate::support::cluster::Kind::ChainFire;
use crate::support::cluster::{Cluster, FREQUENT_SNAPSHOTS, PROGRAM};
use crate::support::server::LocalServer;

/// Longer than the server waits for a complete request.
const TOO_LONG: Duration = Duration::from_secs(46);

async fn accepts_put(address: SocketAddr) -> bool {
    let Ok(client) = Client::connect(address).await else { return false };
    client.put("a", "1").await.is_ok()
}

/// Returns the server's remaining output, or `None` if the connection stays open.
fn read_until_closed(stream: &mut TcpStream) -> Option<String> {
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
    let partial = [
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
    let streams = partial.map(begin);
    // After this round trip, the server has read the partial requests.
    assert!(accepts_put(address).await);
    tokio::time::pause();
    tokio::time::advance(TOO_LONG).await;
    tokio::time::resume();
    let read = move || streams.map(|mut stream| read_until_closed(&mut stream));
    let output = tokio::task::spawn_blocking(read).await.unwrap();
    for (partial, output) in partial.iter().zip(&output) {
        assert!(output.is_some(), "{partial:?} holds a connection for ever");
    }
    assert!(output[3].as_ref().unwrap().starts_with("HTTP/1.1 504"), "{output:?}");
    assert!(accepts_put(address).await);
}

/// A node without free descriptors could create neither WAL segments nor snapshots.
#[tokio::test(flavor = "multi_thread")]
async fn clients_leave_files_to_the_node_and_room_to_others() {
    let mut cluster = Cluster::prepare(ChainFire, 1, FREQUENT_SNAPSHOTS);
    cluster.boot_with(0, with_file_limit(PROGRAM, 200, 200));
    cluster.wait_settled();
    let (client, address) = (cluster.client(0).await, cluster.clients[0]);
    // Until its first request, a connection can be evicted like those below.
    client.put("a", "first").await.unwrap();
    // More connections than the file limit allows.
    let targets = [vec![address; 600], vec![cluster.peers[0]; 140]].concat();
    let connect = |at| TcpStream::connect_timeout(at, Duration::from_secs(5));
    let silent: Vec<_> = targets.iter().map(|at| connect(at).unwrap()).collect();
    // Enough for new segments and snapshots.
    let value = "x".repeat(100_000);
    for n in 0..100 {
        client.put("a", &value).await.unwrap_or_else(|error| panic!("{n}: {error:?}"));
    }
    drop(silent);
    wait_for_async("the node accepts clients again", async || accepts_put(address).await).await;
    let output = cluster.log(0);
    assert!(!output.contains("Too many open files"), "{output}");
    assert!(output.contains("client connection limit reached"), "{output}");
}
