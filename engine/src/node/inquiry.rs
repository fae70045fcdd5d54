//! Asks a running cluster for its number of key groups, before this node starts.
//!
//! The question is a hello with zero shards, which no peer sends. The other node replies with its
//! own hello and closes the connection, even if the asking node is not a member yet. Versions that
//! predate inquiries reject such a hello.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use net::{HANDSHAKE_TIMEOUT, Hello, Tls, TlsFiles};

use crate::api::config::EngineConfig;
use crate::api::view::NodeSpec;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks the other nodes in `config` for their [`EngineConfig::key_groups`] and returns the first
/// nonzero answer. Blocks for up to a few seconds per node.
///
/// Call it before starting a node that joins with an empty data directory. It uses the peer ports,
/// with [`EngineConfig::tls`] if that is set.
///
/// # Errors
/// Fails if the TLS files are unusable or no node answers. The message gives each node's cause.
pub fn ask_key_groups(config: &EngineConfig) -> io::Result<u32> {
    let tls = config.tls.as_ref().map(TlsFiles::load).transpose().map_err(io::Error::other)?;
    let mut causes = Vec::new();
    for peer in config.nodes.iter().filter(|peer| peer.id != config.node) {
        let cause = match ask(config, peer, tls.as_ref()) {
            Ok(hello) if hello.key_groups > 0 => return Ok(hello.key_groups),
            Ok(_) => "it has no group count".to_owned(),
            Err(error) => error.to_string(),
        };
        causes.push(format!("node {} at {}: {cause}", peer.id, peer.peer_addr));
    }
    if causes.is_empty() {
        causes.push("no other node is configured".to_owned());
    }
    Err(io::Error::other(causes.join("; ")))
}

fn ask(config: &EngineConfig, peer: &NodeSpec, tls: Option<&Tls>) -> io::Result<Hello> {
    let mut secure = tls.map(|tls| tls.dial(peer.id)).transpose().map_err(io::Error::other)?;
    let mut stream = TcpStream::connect_timeout(&peer.peer_addr, CONNECT_TIMEOUT)?;
    stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    stream.set_write_timeout(Some(HANDSHAKE_TIMEOUT))?;
    let started = Instant::now();
    let (mut output, mut input, mut chunk) = (Vec::new(), BytesMut::new(), [0; 4096]);
    net::encode_hello(&inquiry(config), &mut output);
    loop {
        if let Some(secure) = &mut secure {
            secure.seal(&std::mem::take(&mut output), &mut output)?;
        }
        stream.write_all(&std::mem::take(&mut output))?;
        let received = match stream.read(&mut chunk) {
            Ok(0) => return Err(rejected()),
            Ok(length) => &chunk[..length],
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(io::ErrorKind::TimedOut.into());
            }
            Err(error) => return Err(error),
        };
        match &mut secure {
            Some(secure) => secure.open(received, &mut input).map_err(io::Error::other)?,
            None => input.extend_from_slice(received),
        }
        match net::read_hello(&mut input).map_err(io::Error::other)? {
            Some(hello) if (hello.cluster_id, hello.node) == (config.cluster_id, peer.id) => {
                return Ok(hello);
            }
            Some(_) => return Err(io::Error::other("another node listens at this address")),
            None => net::in_time(started.elapsed()).map_err(io::Error::other)?,
        }
    }
}

fn rejected() -> io::Error {
    io::Error::other(
        "it closed the connection (its cluster or TLS settings differ, or its version is older)",
    )
}

fn inquiry(config: &EngineConfig) -> Hello {
    Hello {
        protocol_version: net::PROTOCOL_VERSION,
        cluster_id: config.cluster_id,
        node: config.node,
        incarnation: 0,
        shard: 0,
        shards: 0,
        features: 0,
        command_version: config.command_version,
        key_groups: 0,
    }
}
