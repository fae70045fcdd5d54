//! A sharded counter service on three nodes, with one listener per core.
//!
//! A client sends lines such as `incr apples` or `get apples` to any core of any node. The key
//! selects a Raft group, and the task of the connection awaits that group's reply.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{self, Ipv4Addr, SocketAddr};

use engine::{
    ApplyBatch, Engine, EngineConfig, GroupId, GroupSpec, NodeId, NodeSpec, ShardHandle,
    ShardStream, StateMachine,
};
use futures_lite::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};

const GROUPS: u32 = 4;
const LINE_BYTES_MAX: u64 = 1024;

/// The counters of one group. A command or a query is a key.
#[derive(Default)]
struct Counters(BTreeMap<Vec<u8>, u64>);

impl StateMachine for Counters {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, key, reply)) = batch.next_entry() {
            let count = self.0.entry(key.to_vec()).or_default();
            *count += 1;
            reply.extend(count.to_string().bytes());
        }
    }
    fn read(&mut self, key: &[u8], reply: &mut Vec<u8>) {
        reply.extend(self.0.get(key).unwrap_or(&0).to_string().bytes());
    }
    fn digest(&self) -> u64 {
        self.0.values().sum()
    }
}

/// Opens this core's listener, and returns its address.
async fn listen(shard: ShardHandle) -> io::Result<SocketAddr> {
    let mut listener = shard.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    let address = listener.local_addr();
    // A forwarding handle reaches the leader of a group on any node.
    let handle = shard.forwarding();
    // Dropping a task's handle leaves the task running until shutdown.
    shard.spawn(async move {
        while let Ok(stream) = listener.accept().await {
            handle.spawn(serve(handle.clone(), stream));
        }
    });
    Ok(address)
}

/// Serves one connection, until it ends or sends a line that is too long.
async fn serve(shard: ShardHandle, stream: ShardStream) -> io::Result<()> {
    let group = |key: &str| GroupId(u64::from(1 + crc32c::crc32c(key.as_bytes()) % GROUPS));
    let mut stream = futures_lite::io::BufReader::new(stream);
    loop {
        let mut line = String::new();
        (&mut stream).take(LINE_BYTES_MAX).read_line(&mut line).await?;
        if !line.ends_with('\n') {
            return Ok(());
        }
        let pending = match line.trim_end().split_once(' ') {
            Some(("incr", key)) => shard.write_async(group(key), key.to_owned()),
            Some(("get", key)) => shard.read_async(group(key), key.to_owned()),
            _ => {
                stream.write_all(b"error: expected `incr KEY` or `get KEY`\n").await?;
                continue;
            }
        };
        let reply = pending.await.unwrap_or_else(|error| format!("error: {error}").into());
        stream.write_all(&[&reply[..], b"\n"].concat()).await?;
    }
}

/// Sends one request from an ordinary blocking client.
fn request(address: SocketAddr, line: &str) -> io::Result<String> {
    let mut stream = net::TcpStream::connect(address)?;
    stream.write_all(format!("{line}\n").as_bytes())?;
    BufReader::new(stream).lines().next().ok_or(io::ErrorKind::UnexpectedEof)?
}

/// Starts a node for each peer address, and counts through every listener.
pub(crate) fn run(peers: &[SocketAddr]) -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let spec = |(id, &peer_addr)| NodeSpec { id: NodeId(id), peer_addr, client_addr: None };
    let nodes: Vec<NodeSpec> = (1..).zip(peers).map(spec).collect();
    let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
    let group = |id: u32| GroupSpec { id: GroupId(id.into()), replicas: ids.clone() };
    let (mut engines, mut addresses) = (Vec::new(), Vec::new());
    for &id in &ids {
        // In production, each node runs on its own machine, with one pinned shard per core.
        let config = EngineConfig {
            groups: (1..=GROUPS).map(group).collect(),
            shards: 2,
            pin: false,
            segment_bytes: 4 << 20,
            ..EngineConfig::new(id, nodes.clone(), dir.path().join(id.to_string()))
        };
        let engine =
            Engine::builder(config).state_machine(|_| Box::<Counters>::default()).start()?;
        for task in engine.spawn_on_each(listen)? {
            addresses.push(task.wait()??);
        }
        engines.push(engine);
    }
    for key in ["apples", "pears", "plums", "quinces"] {
        for (count, &address) in (1..).zip(&addresses) {
            assert_eq!(request(address, &format!("incr {key}"))?, count.to_string());
        }
        let count = request(addresses[0], &format!("get {key}"))?;
        assert_eq!(count, addresses.len().to_string());
        println!("{key}: {count}, one through each listener");
    }
    assert!(request(addresses[0], "hello")?.starts_with("error"));
    engines.into_iter().for_each(Engine::shutdown);
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    run(&[17_611, 17_612, 17_613].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port))))
}
