//! The settings that only the program under test knows.

use std::path::Path;

use super::Cluster;
use crate::support::files::SECRET_FILE;
use crate::support::node::PROGRAM;

/// Most tests place and damage replicas themselves, and some start only a part of the nodes.
const MANUAL: [(&str, &str); 2] = [("on_wal_corruption", "'fail'"), ("initial_autopilot", "false")];

impl Cluster {
    /// Returns the lines that precede `toml`, unless the program is an earlier release.
    pub(super) fn further_settings(&self, toml: &str) -> String {
        let mut text = String::new();
        if self.program != Path::new(PROGRAM) {
            return text;
        }
        let is_remote = self.layout.peers.iter().any(|peer| !peer.ip().is_loopback());
        let keys = ["cluster_secret_file", "insecure_peers", "tls ", "[tls]"];
        let is_decided = toml.lines().any(|line| keys.iter().any(|key| line.starts_with(key)));
        if is_remote && !is_decided {
            text += &format!("cluster_secret_file = {SECRET_FILE:?}\n");
        }
        for (key, value) in MANUAL {
            if !self.is_self_healing && !toml.contains(key) {
                text += &format!("{key} = {value}\n");
            }
        }
        text
    }
}
