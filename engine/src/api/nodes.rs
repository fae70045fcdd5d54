//! The table of cluster nodes and their addresses. Every node stores a copy, and peers merge their
//! copies when they connect. The higher version of a record wins; on a tie, a removal wins.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use raft_core::NodeId;

use super::codec::{put_addr, take_addr, take_bool};
use super::view::NodeSpec;

/// An entry of the node table. Records that come from the configuration have version 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRecord {
    /// The node and its addresses.
    pub spec: NodeSpec,
    /// The record with the higher version wins.
    pub version: u64,
    /// Whether the node was removed from the cluster.
    pub removed: bool,
}

impl NodeRecord {
    /// Returns its line in the reply to `AdminOp::Nodes`.
    pub(crate) fn line(&self) -> String {
        let Self { spec, version, removed } = self;
        let client = spec.client_addr.map(|addr| addr.to_string()).unwrap_or_default();
        let removed = u8::from(*removed);
        format!(
            "node={} peer={} client={client} version={version} removed={removed}\n",
            spec.id, spec.peer_addr
        )
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.spec.id.0);
        out.put_u64_le(self.version);
        out.put_u8(u8::from(self.removed));
        put_addr(out, Some(self.spec.peer_addr));
        put_addr(out, self.spec.client_addr);
    }

    pub(crate) fn take(rest: &mut &[u8]) -> Option<Self> {
        let id = NodeId(rest.try_get_u64_le().ok()?);
        let version = rest.try_get_u64_le().ok()?;
        let removed = take_bool(rest)?;
        let (peer_addr, client_addr) = (take_addr(rest)??, take_addr(rest)?);
        let spec = NodeSpec { id, peer_addr, client_addr };
        (id != NodeId(0)).then_some(Self { spec, version, removed })
    }

    /// Parses the reply to `AdminOp::Nodes`, which lists at least the replying node. Skips the
    /// kinds of lines that later versions add.
    pub(crate) fn parse_table(text: &str) -> Option<Vec<Self>> {
        let lines = text.lines().filter(|line| line.starts_with("node="));
        lines.map(Self::parse).collect::<Option<Vec<_>>>().filter(|table| !table.is_empty())
    }

    fn parse(line: &str) -> Option<Self> {
        let value = |name| line.split(' ').find_map(|word| word.strip_prefix(name));
        let client = Some(value("client=")?).filter(|addr| !addr.is_empty());
        let spec = NodeSpec {
            id: NodeId(value("node=")?.parse().ok()?),
            peer_addr: value("peer=")?.parse().ok()?,
            client_addr: client.map(str::parse).transpose().ok()?,
        };
        let version = value("version=")?.parse().ok()?;
        Some(Self { spec, version, removed: value("removed=")? == "1" })
    }

    /// The sort key that resolves conflicts between records of one node.
    fn rank(&self) -> (u64, bool, String) {
        (self.version, self.removed, format!("{:?}", self.spec))
    }
}

/// All records, one per node.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeTable(BTreeMap<NodeId, NodeRecord>);

impl NodeTable {
    /// Builds the table from the configured nodes.
    pub(crate) fn of_config(nodes: &[NodeSpec]) -> Self {
        let record =
            |spec: &NodeSpec| NodeRecord { spec: spec.clone(), version: 0, removed: false };
        Self(nodes.iter().map(|spec| (spec.id, record(spec))).collect())
    }

    /// Merges a record. Returns whether the table changed.
    pub(crate) fn merge(&mut self, new: NodeRecord) -> bool {
        match self.0.get_mut(&new.spec.id) {
            Some(known) if *known == new || known.rank() >= new.rank() => false,
            Some(known) => {
                *known = new;
                true
            }
            None => {
                self.0.insert(new.spec.id, new);
                true
            }
        }
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&NodeRecord> {
        self.0.get(&node)
    }

    /// All records.
    pub(crate) fn records(&self) -> impl Iterator<Item = &NodeRecord> {
        self.0.values()
    }

    /// Returns the records that peers may lack: all that do not come from the configuration.
    pub(crate) fn updates(&self) -> Vec<NodeRecord> {
        self.records().filter(|record| record.version > 0).cloned().collect()
    }

    /// Returns the cluster's nodes in ascending order, including `own` even if it was removed.
    pub(crate) fn specs(&self, own: NodeId) -> Vec<NodeSpec> {
        let present = |r: &&NodeRecord| !r.removed || r.spec.id == own;
        self.records().filter(present).map(|record| record.spec.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::SocketAddr;

    fn record(id: u64, port: u16, version: u64, removed: bool) -> NodeRecord {
        let peer_addr = SocketAddr::from(([127, 0, 0, 1], port));
        let spec = NodeSpec { id: NodeId(id), peer_addr, client_addr: Some(peer_addr) };
        NodeRecord { spec, version, removed }
    }

    #[test]
    fn tables_agree_whatever_the_order_in_which_they_hear() {
        let heard = [
            record(4, 1, 1, false),
            record(4, 2, 1, false),
            record(4, 2, 1, true),
            record(4, 3, 2, false),
            record(5, 1, 1, true),
            record(5, 9, 1, false),
        ];
        let table = |order: &[usize]| {
            let mut table = NodeTable::of_config(&[record(4, 7, 0, false).spec]);
            for place in order {
                table.merge(heard[*place].clone());
            }
            table.updates()
        };
        let expected = table(&[0, 1, 2, 3, 4, 5]);
        assert_eq!(expected, [record(4, 3, 2, false), record(5, 1, 1, true)]);
        for order in [[5, 4, 3, 2, 1, 0], [3, 0, 5, 1, 4, 2], [2, 2, 3, 3, 5, 4]] {
            assert_eq!(table(&order), expected);
        }
    }

    #[test]
    fn who_is_removed_is_no_node_but_to_itself() {
        let mut table = NodeTable::of_config(&[1, 2].map(|id| record(id, 1, 0, false).spec));
        assert!(table.merge(record(2, 1, 1, true)) && !table.merge(record(2, 1, 1, true)));
        let ids = |own| table.specs(NodeId(own)).iter().map(|n| n.id.0).collect::<Vec<_>>();
        assert_eq!((ids(1), ids(2)), (vec![1], vec![1, 2]));
    }

    #[test]
    fn a_record_survives_its_bytes_and_nothing_else_does() {
        let mut bytes = Vec::new();
        record(4, 1, 9, true).put(&mut bytes);
        assert_eq!(NodeRecord::take(&mut &bytes[..]), Some(record(4, 1, 9, true)));
        for end in 0..bytes.len() {
            assert_eq!(NodeRecord::take(&mut &bytes[..end]), None, "{end}");
        }
    }
}
