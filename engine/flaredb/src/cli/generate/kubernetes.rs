//! `flaredb generate kubernetes`.

use server_common::kubernetes::{ManifestOptions, Schema, SizingRules, Workload};

/// Further pods join, so the configuration does not depend on their number.
const FOUNDERS: u16 = 3;
/// A node that has data does not start with another number, so this depends on no flag.
const GROUPS: u64 = 12;

const SETTINGS: &str = r#"auto_join = "@NAME@-{ordinal}.@DOMAIN@"
advertise_hostnames = true
# Before you turn this on, read "Whether to use leases" in the manual's engine/READS.md.
read_leases = false
standalone = "0.0.0.0:6379"
http = "0.0.0.0:9700"
pin = false
# Every pod saves the whole cluster to its own volume. Copy these files to other storage.
backup_dir = "/var/lib/flaredb/backups"
backup_interval = "1day"
backup_keep = 2
# Fixed at the first start. The autopilot and `flaredb admin group resize` add groups."#;

/// The password files are variables, so that the tools find them too.
const ENVIRONMENT: &str = r#"env:
  - { name: FLAREDB_PASSWORD_FILE, value: /etc/flaredb/passwords/client }
  - { name: FLAREDB_HTTP_PASSWORD_FILE, value: /etc/flaredb/passwords/http }
  - { name: FLAREDB_SENTINEL, value: "0.0.0.0:26379" }
  - { name: FLAREDB_SENTINEL_REPLICA, value: "0.0.0.0:6380" }
  - name: FLAREDB_ZONE
    valueFrom:
      fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }"#;

pub(super) fn manifests(options: &ManifestOptions) -> String {
    let sizing = options.size(SizingRules::FlareDb { groups: GROUPS });
    sizing.warnings().iter().for_each(|warning| eprintln!("flaredb: warning: {warning}"));
    let (cores, data_mib) = (sizing.cores(), sizing.budget_mib());
    sizing.render(&Workload {
        program: "flaredb",
        schema: Schema::NodeList,
        founders: FOUNDERS,
        peer_port: 7100,
        client_port: 7000,
        other_ports: &[
            ("standalone", 6379),
            ("sentinel", 26379),
            ("replica", 6380),
            ("http", 9700),
        ],
        probes: (9700, "HTTP"),
        settings: &format!(
            "{SETTINGS}\ngroups = {GROUPS}\ncores = {cores}\nmemory_bytes_max = \"{data_mib}MiB\""
        ),
        environment: ENVIRONMENT,
        secrets: &["tls", "passwords"],
    })
}
