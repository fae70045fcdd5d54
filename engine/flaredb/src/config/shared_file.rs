//! Derives a node's own settings from a configuration that all nodes share.

use std::collections::BTreeMap;

use server_common::ordinal::{self, JoinPattern};

use super::table::Values;
use super::values::invalid;
use super::{Config, ConfigError, Origin};

/// Applies `node_from_hostname` and `auto_join`.
pub(super) fn complete(
    values: &mut Values,
    origins: &mut BTreeMap<&'static str, Origin>,
) -> Result<(), ConfigError> {
    // Kubernetes sets an empty variable for a label that a pod lacks.
    values.zone.take_if(|zone| zone.is_empty() && origins["zone"] == Origin::Environment);
    if values.node_from_hostname && origins["node"] == Origin::File {
        let why = "the file also sets `node`; remove one of them";
        return Err(invalid("node_from_hostname", true, why));
    }
    if values.node_from_hostname && values.node.is_none() {
        let failed = |why: String| invalid("node_from_hostname", true, why.leak());
        values.node = Some(ordinal::own_node().map_err(failed)?);
        origins.insert("node", origins["node_from_hostname"]);
    }
    let Some(pattern) = &values.auto_join else { return Ok(()) };
    if ordinal::address_of(pattern, 1, 1).is_none() {
        let why = "expected a host name with {ordinal} and no port, such as db-{ordinal}.example";
        return Err(invalid("auto_join", pattern, why));
    }
    if values.tls.is_none() && values.cluster_secret_file.is_none() || values.insecure_peers {
        let why = "joining nodes must be authenticated; set `cluster_secret_file` or [tls], \
                   without `insecure_peers`";
        return Err(invalid("auto_join", pattern, why));
    }
    // The caller reports a missing setting.
    let (Some(node), Some(nodes)) = (values.node, &mut values.nodes) else { return Ok(()) };
    if nodes.iter().all(|listed| listed.id != node) {
        let own = JoinPattern::new(pattern.clone(), nodes.clone()).addresses(node);
        nodes.extend(own);
        values.join = true;
        origins.insert("join", origins["auto_join"]);
    }
    Ok(())
}

impl Config {
    /// Returns `None` unless `auto_join` is set.
    pub(crate) fn join_pattern(&self) -> Option<JoinPattern> {
        Some(JoinPattern::new(self.values.auto_join.clone()?, self.nodes.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Sources;

    const TLS: &str = "tls = { cert = 'a', key = 'b', ca = 'c' }";
    const AUTO_JOIN: &str = "auto_join = 'db-{ordinal}.test'";

    fn config(lines: &[&str]) -> Result<Config, ConfigError> {
        let dir = tempfile::tempdir().unwrap();
        let (file, data) = (dir.path().join("node.toml"), dir.path().join("data"));
        let nodes = "nodes = [{ id = 1, peer = 'db-0.test:7100', client = 'db-0.test:7000' }]";
        let text = format!("cluster = 'a'\ndata = {data:?}\n{nodes}\n{}", lines.join("\n"));
        std::fs::write(&file, text).unwrap();
        Config::new(Sources::from_file(&file)?)
    }

    #[test]
    fn only_an_unlisted_node_joins_and_both_agree_on_its_addresses() {
        let founder = config(&["node = 1", AUTO_JOIN, TLS]).unwrap();
        let joiner = config(&["node = 4", AUTO_JOIN, TLS]).unwrap();
        assert!(joiner.values.join && !founder.values.join);
        let own = joiner.nodes.last().cloned().unwrap();
        assert_eq!(format!("{} {}", own.peer, own.client), "db-3.test:7100 db-3.test:7000");
        assert_eq!(founder.join_pattern().unwrap().addresses(4), Some(own));
    }

    #[test]
    fn each_mistake_is_named() {
        let check = |lines: &[&str], expected: &str| {
            let error = config(lines).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        };
        check(&["node = 4", TLS], "not in `nodes`");
        check(&["node = 4", AUTO_JOIN], "set `cluster_secret_file` or [tls]");
        check(&["node = 4", AUTO_JOIN, TLS, "insecure_peers = true"], "without `insecure_peers`");
        check(&["node = 4", "auto_join = 'db.test'", TLS], "expected a host name");
        check(&["node = 1", "node_from_hostname = true"], "also sets `node`");
    }
}
