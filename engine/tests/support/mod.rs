//! What the tests of whole engines share.

#![allow(dead_code, reason = "each test program uses its part")]

use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, mpsc};

use bytes::{Bytes, BytesMut};
use engine::{
    ApplyBatch, Client, ConnectionWaker, Engine, EngineBuilder, EngineConfig, LogSync, NodeId,
    NodeSpec, Outcome, Protocol, ProtocolContext, RestoreError, StateMachine, Ticket,
};
use test_support::ports::addresses;
use test_support::wait::wait_for;

/// Returns nodes with reserved peer addresses, numbered from 1. They serve no clients.
pub(crate) fn nodes(count: usize) -> Vec<NodeSpec> {
    let spec = |(id, peer_addr)| NodeSpec { id: NodeId(id), peer_addr, client_addr: None };
    (1..).zip(addresses(count)).map(spec).collect()
}

/// Makes a node cheap to start: it does not calibrate its disk, pin a CPU or fill large segments,
/// and a majority founds its cluster.
pub(crate) fn small(config: EngineConfig) -> EngineConfig {
    EngineConfig {
        bootstrap_with_majority: true,
        log_sync: LogSync::Dsync,
        pin: false,
        segment_bytes: 1 << 20,
        ..config
    }
}

/// Returns a [small] [`EngineConfig::new`].
pub(crate) fn member(node: NodeId, nodes: Vec<NodeSpec>, data: impl Into<PathBuf>) -> EngineConfig {
    small(EngineConfig::new(node, nodes, data))
}

/// Returns a [small] [`EngineConfig::single`].
pub(crate) fn single(data: impl Into<PathBuf>, groups: u64) -> EngineConfig {
    small(EngineConfig::single(data, groups))
}

/// Returns the sum of a metric over the node's shards.
pub(crate) fn metric(engine: &Engine, name: &str) -> u64 {
    engine.metrics().total(name).unwrap()
}

/// Tries a request on each node in turn until it succeeds. An uncertain write is repeated too.
#[track_caller]
pub(crate) fn ask(clients: &[Client], request: impl Fn(&Client) -> Outcome) -> Bytes {
    wait_for("a reply", || {
        let mut errors = Vec::new();
        let mut outcomes = clients.iter().map(&request);
        outcomes.find_map(|outcome| outcome.map_err(|error| errors.push(error)).ok()).ok_or(errors)
    })
}

/// Counts commands, and replies with the count in big-endian order.
#[derive(Default)]
pub(crate) struct Count {
    count: u64,
    padding_bytes: usize,
}

impl Count {
    /// Returns one whose snapshots have this many extra bytes.
    pub(crate) fn padded(padding_bytes: usize) -> Self {
        Self { count: 0, padding_bytes }
    }
}

impl StateMachine for Count {
    fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
        while let Some((_, _, reply)) = batch.next_entry() {
            self.count += 1;
            self.read(&[], reply);
        }
    }

    fn read(&mut self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.count.to_be_bytes());
    }

    fn digest(&self) -> u64 {
        self.count
    }

    fn begin_snapshot(&mut self) -> bool {
        true
    }

    fn snapshot_chunk(&mut self, _: usize, chunk: &mut Vec<u8>) -> bool {
        self.read(&[], chunk);
        chunk.append(&mut vec![7; self.padding_bytes]);
        false
    }

    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
        self.count = u64::from_be_bytes(*chunk.first_chunk().ok_or(RestoreError("too short"))?);
        Ok(())
    }
}

/// Stops a shard with a panic in its worker.
#[derive(Clone, Default)]
pub(crate) struct ShardFailure {
    waker: Arc<OnceLock<ConnectionWaker>>,
    released: Arc<Mutex<Option<mpsc::Receiver<()>>>>,
}

impl ShardFailure {
    pub(crate) fn install(&self, shard: usize, builder: EngineBuilder) -> EngineBuilder {
        let own = self.clone();
        builder.worker(move |at| Box::new(if at == shard { own.clone() } else { Self::default() }))
    }

    /// Blocks the shard. It panics once the result is dropped.
    pub(crate) fn block(&self) -> mpsc::Sender<()> {
        let waker = wait_for("the worker starts", || self.waker.get().cloned());
        let (release, released) = mpsc::channel();
        *self.released.lock().unwrap() = Some(released);
        waker.wake();
        wait_for("the shard blocks", || self.released.lock().unwrap().is_none());
        release
    }
}

impl Protocol for ShardFailure {
    fn on_bytes(&mut self, _: &mut BytesMut, _: &mut ProtocolContext<'_>) {}

    fn on_outcome(&mut self, _: Ticket, _: Outcome, _: &mut ProtocolContext<'_>) {}

    fn on_wake(&mut self, context: &mut ProtocolContext<'_>) {
        self.waker.get_or_init(|| context.waker());
        let released = self.released.lock().unwrap().take();
        if let Some(released) = released {
            released.recv().unwrap();
        }
    }
}
