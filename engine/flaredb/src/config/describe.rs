//! Formats the effective configuration for `flaredb start --check`.

use std::net::SocketAddr;
use std::path::PathBuf;

use engine::OnDamage;
use server_common::address::NodeAddresses;

use super::{Config, Origin};

impl Config {
    /// Returns one line per setting with its name, source and value. The password is redacted.
    #[must_use]
    pub fn describe(&self) -> String {
        let one = |n: &NodeAddresses| format!("{}={}/{}", n.id, n.peer, n.client);
        let nodes: Vec<String> = self.node_addresses().iter().map(one).collect();
        let on_corruption = match self.on_log_damage {
            _ if self.auto_repair => "repair",
            OnDamage::Fail => "fail",
            OnDamage::Isolate => "isolate",
        };
        let space = match self.log_bytes_max {
            u64::MAX => "(no limit)".to_owned(),
            bytes => bytes.to_string(),
        };
        let password = if self.password.is_some() { "(set)" } else { "(none)" };
        let file = |path: Option<&PathBuf>| {
            path.map_or_else(|| "(none)".to_owned(), |path| path.display().to_string())
        };
        let tls = file(self.tls.as_ref().map(|tls| &tls.cert));
        let client_tls = file(self.client_tls.as_ref().map(|tls| &tls.cert));
        let memory =
            self.memory_bytes_max.map_or_else(|| "(no limit)".to_owned(), |max| max.to_string());
        let address = |addr: Option<SocketAddr>| {
            addr.map_or_else(|| "(none)".to_owned(), |addr| addr.to_string())
        };
        let tuned = self.tuning.iter().map(|(name, value)| format!("{name}={value}"));
        let tuned = tuned.collect::<Vec<_>>().join(",");
        let tuning = if tuned.is_empty() { "(defaults)".to_owned() } else { tuned };
        let groups = match self.lacks_groups() {
            true => "(from the cluster)".to_owned(),
            false => self.groups.to_string(),
        };
        let lines = [
            ("node", self.node.to_string()),
            ("cluster", self.cluster.clone()),
            ("nodes", nodes.join(",")),
            ("listen_peer", address(self.listen_peer)),
            ("listen_client", address(self.listen_client)),
            ("join", self.join.to_string()),
            ("data", self.data.display().to_string()),
            ("cores", self.cores.to_string()),
            ("groups", groups),
            ("replicas", self.replicas.to_string()),
            ("pin", self.pin.to_string()),
            ("read_leases", self.read_leases.to_string()),
            ("log_sync", self.log_sync.name().to_owned()),
            ("on_wal_corruption", on_corruption.to_owned()),
            ("segment_bytes", self.segment_bytes.to_string()),
            ("log_bytes_max", space),
            ("snapshot_log_bytes", self.snapshot_log_bytes.to_string()),
            ("value_bytes_max", self.value_bytes_max.to_string()),
            ("memory_bytes_max", memory),
            ("password", password.to_owned()),
            ("client_endpoint", if self.port_per_core { "core" } else { "node" }.to_owned()),
            ("standalone", address(self.standalone)),
            ("zone", self.zone.clone().unwrap_or_else(|| "(none)".to_owned())),
            ("http", address(self.http)),
            ("log", self.log.clone()),
            ("log_json", self.log_json.to_string()),
            ("tls", tls),
            ("client_tls", client_tls),
            ("limits", self.limits.describe()),
            ("tuning", tuning),
        ];
        let line = |(key, value): &(&'static str, String)| {
            let origin = self.origins.get(key).copied().unwrap_or(Origin::Default);
            format!("{key:<18} {origin:<14} {value}\n")
        };
        lines.iter().map(line).collect()
    }
}
