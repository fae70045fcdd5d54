//! Parity of the JSON gateway, and of the services beyond keys and leases.

mod gateway;
mod limits;
mod services;

use std::io::Write;
use std::net::{SocketAddr, TcpStream};

use crate::Pair;

impl Pair {
    /// Returns whether the peer is etcd 3.4, which Debian packages, instead of 3.6.
    fn is_old(&self) -> bool {
        let (_, version) = http(self.addresses[0], "GET /version HTTP/1.0", "");
        version.contains(r#""etcdserver":"3.4."#)
    }
}

/// Returns the status code and body. `head` is the request line and any headers.
fn http(address: SocketAddr, head: &str, body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    let request = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).unwrap();
    let response = std::io::read_to_string(stream).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}
