//! The sections of INFO that describe the role of the client's port.

use super::Page;
use crate::state::Port;
use crate::state::sentinel::Instance;

impl Page<'_> {
    /// All offsets are zero, because a replica port is never behind.
    pub(super) fn replication(&mut self) {
        match self.session.port {
            Port::Replica => self.replica(),
            _ => self.line("role", "master"),
        }
        let replicas = self.session.sentinel(self.view).own_replicas();
        self.line("connected_slaves", replicas.len());
        for (number, Instance { address, .. }) in replicas.iter().enumerate() {
            let (ip, port) = (address.host(), address.port());
            let fields = format!("ip={ip},port={port},state=online,offset=0,lag=0");
            self.line(&format!("slave{number}"), fields);
        }
        let name = self.name();
        self.line("master_failover_state", "no-failover");
        self.line("master_replid", &name);
        self.line("master_replid2", "0".repeat(name.len()));
        self.line("master_repl_offset", 0);
        self.line("second_repl_offset", -1);
        for field in ["active", "size", "first_byte_offset", "histlen"] {
            self.line(&format!("repl_backlog_{field}"), 0);
        }
    }

    fn replica(&mut self) {
        let master = self.session.sentinel(self.view).master().map(|master| master.address);
        self.line("role", "slave");
        self.line("master_host", master.as_ref().map_or("?".into(), |address| address.host()));
        self.line("master_port", master.as_ref().map_or(0, |address| address.port()));
        self.line("master_link_status", if master.is_some() { "up" } else { "down" });
        self.line("master_last_io_seconds_ago", if master.is_some() { 0 } else { -1 });
        self.line("master_sync_in_progress", 0);
        self.line("slave_read_repl_offset", 0);
        self.line("slave_repl_offset", 0);
        self.line("slave_priority", 100);
        self.line("slave_read_only", 1);
        self.line("replica_announced", 1);
    }

    pub(super) fn sentinel(&mut self) {
        self.line("sentinel_masters", 1);
        self.line("sentinel_tilt", 0);
        self.line("sentinel_tilt_since_seconds", -1);
        self.line("sentinel_running_scripts", 0);
        self.line("sentinel_scripts_queue_length", 0);
        self.line("sentinel_simulate_failure_flags", 0);
        let sentinel = self.session.sentinel(self.view);
        let Some((Instance { node, address }, is_up)) = sentinel.described_master() else { return };
        let (name, status) = (self.server.sentinel_name(), if is_up { "ok" } else { "sdown" });
        let (replicas, sentinels) = (sentinel.replicas(node).len(), self.view.node_count());
        let fields = format!("status={status},address={address},slaves={replicas}");
        self.line("master0", format_args!("name={name},{fields},sentinels={sentinels}"));
    }
}
