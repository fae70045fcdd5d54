//! Resolves the `nodes` setting, which may hold host names, to the IP addresses of the engine.

use engine::{Addresses, EngineConfig, NodeHosts, StartError};

use super::Config;

impl Config {
    /// Replaces the names and wildcards in the nodes of `engine`, and logs what is unexpected.
    pub(crate) fn resolve_addresses(
        &self,
        engine: &mut EngineConfig,
    ) -> Result<Addresses, StartError> {
        let (nodes, given) = (&self.nodes, [self.values.listen_peer, self.values.listen_client]);
        let addresses = Addresses::resolve(engine, nodes.iter().cloned().map(Into::into), given)?;
        let own = addresses.advertised();
        let advertised = (own.peer_addr, own.client_addr.unwrap_or(own.peer_addr));
        for node in nodes.iter().filter(|node| node.id == self.node) {
            let warnings = node.warnings(given, addresses.listen(), advertised);
            warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        }
        Ok(match self.join_pattern() {
            Some(hosts) => {
                addresses.auto_join(move |id| hosts.addresses(id.0).map(NodeHosts::from))
            }
            None => addresses,
        })
    }
}
