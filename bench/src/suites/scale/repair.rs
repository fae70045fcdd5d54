//! The repair of a node with on-disk groups, for `bench catchup --transfers`.

use std::path::Path;
use std::time::{Duration, Instant};

use super::node::NewLeaders;
use super::nodes::{Nodes, Program, sum};
use crate::error::BenchError;
use crate::network::Link;
use crate::process::Scratch;
use crate::wait::poll;

const GROUPS: u64 = 2;
/// The index of the node that loses its data. It is the last one.
const WIPED: usize = 2;
const POLL: Duration = Duration::from_millis(50);

/// Wipes a node whose groups hold `bytes` together. Returns the bytes that it restores, and the
/// time from its start until then.
///
/// Each call starts a new cluster, because a leader would reuse the files of an earlier repair.
pub(crate) fn repair_on_disk(
    dir: &Path,
    link: Link,
    bytes: u64,
    timeout: Duration,
) -> Result<(u64, Duration), BenchError> {
    let scratch = Scratch::new(dir, "on-disk-repair")?;
    let mut nodes = Nodes::launch(scratch.path(), GROUPS, Program::Synthetic(link))?;
    measure(&mut nodes, bytes, timeout).inspect_err(|_| {
        for (index, server) in nodes.servers().enumerate() {
            eprintln!("\nlog of on-disk node {}:\n{}", index + 1, server.log_tail());
        }
    })
}

fn measure(
    nodes: &mut Nodes,
    bytes: u64,
    timeout: Duration,
) -> Result<(u64, Duration), BenchError> {
    nodes.wait_for_quiescence()?;
    nodes.nodes[0].send(&format!("resize {}", bytes.div_ceil(GROUPS)))?;
    nodes.nodes[0].read_reply::<()>()?;
    nodes.wait_for_quiescence()?;
    nodes.wipe(WIPED)?;
    for survivor in &mut nodes.nodes[..WIPED] {
        survivor.send(&format!("watch {}", WIPED + 1))?;
        survivor.read_reply::<usize>()?;
        survivor.read_reply::<NewLeaders>()?;
    }

    let started = Instant::now();
    nodes.restart(WIPED)?;
    let (node, mut restored) = (&mut nodes.nodes[WIPED], 0_u64);
    poll("the wiped node to restore its on-disk groups", POLL, timeout, || {
        if sum(&[node.stats()?], "snapshots_installed") >= GROUPS {
            node.send("restored")?;
            restored = node.read_reply()?;
        }
        Ok(restored >= bytes)
    })?;
    Ok((restored, started.elapsed()))
}
