//! INFO: node status and statistics, using Redis's field names where they exist.
//!
//! `state/metrics.rs` inserts the fields that are also Prometheus metrics of the server. The
//! exceptions are `used_memory_rss` and `cluster_slots_ok`, which must agree with their neighbours.

use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};

use engine::{Counter, Durations, GroupId, NodeView, ShardMetrics};

use crate::command::SPECS;
use crate::command::session::Session;
use crate::database::Database;
use crate::rdb::REDIS_VERSION;
use crate::slots::{SlotRange, SlotSet};
use crate::state::error_stats;
use crate::state::loading::Loading;
use crate::state::local_reads::LocalReads;
use crate::state::process::{
    cgroup_bytes, cpu_seconds, machine_bytes, resident_bytes, resident_peak_bytes, used_bytes,
};
use crate::state::topology::{Endpoint, Health};
use crate::state::{Port, Server};

mod roles;

/// Sections that are shown only if they are asked for, or all.
const DETAILS: [&str; 2] = ["commandstats", "latencystats"];

const SECTIONS: [&str; 18] = [
    "server",
    "clients",
    "memory",
    "persistence",
    "stats",
    "replication",
    "cpu",
    "modules",
    "errorstats",
    "raft",
    "groups",
    "handoffs",
    "cores",
    "stages",
    "cluster",
    "keyspace",
    "commandstats",
    "latencystats",
];

const SENTINEL_SECTIONS: [&str; 5] = ["server", "clients", "stats", "cpu", "sentinel"];

/// The sections asked for, or all: each a heading and lines of `field:value`.
pub(crate) fn text(
    session: &Session,
    view: &NodeView,
    unix_ms: u64,
    sections: &[Vec<u8>],
) -> String {
    let asked = |name: &str| sections.iter().any(|wanted| wanted == name.as_bytes());
    let everything = asked("all") || asked("everything");
    let usual = everything || sections.is_empty() || asked("default");
    let mut page = Page { text: String::new(), server: session.server(), session, view, unix_ms };
    let known = if session.port == Port::Sentinel { &SENTINEL_SECTIONS[..] } else { &SECTIONS };
    for &name in known {
        if asked(name) || if DETAILS.contains(&name) { everything } else { usual } {
            page.section(name);
        }
    }
    page.text
}

struct Page<'a> {
    text: String,
    server: &'a Server,
    session: &'a Session,
    view: &'a NodeView,
    unix_ms: u64,
}

impl Page<'_> {
    fn section(&mut self, name: &str) {
        if !self.text.is_empty() {
            self.text.push_str("\r\n");
        }
        let (first, rest) = name.split_at(if name == "cpu" { 3 } else { 1 });
        let heading = format!("# {}{rest}", first.to_ascii_uppercase());
        let _ = write!(self.text, "{heading}\r\n");
        self.metrics_after(&heading);
        match name {
            "server" => self.server(),
            "clients" => self.clients(),
            "memory" => self.memory(),
            "persistence" => self.persistence(),
            "replication" => self.replication(),
            "sentinel" => self.sentinel(),
            "stats" => self.stats(),
            "cpu" => self.cpu(),
            "modules" => {}
            "errorstats" => self.errors(),
            "raft" => self.raft(),
            "groups" => self.groups(),
            "handoffs" => self.handoffs(),
            "cores" => self.cores(),
            "stages" => self.stages(),
            "cluster" => self.cluster(),
            "commandstats" => self.command_calls(),
            "latencystats" => self.command_latencies(),
            _ => self.keyspace(),
        }
    }

    fn line(&mut self, name: &str, value: impl Display) {
        // Writing to a string cannot fail.
        let _ = write!(self.text, "{name}:{value}\r\n");
        self.metrics_after(name);
    }

    fn metrics_after(&mut self, previous: &str) {
        for (field, value) in self.server.info_after(self.view, previous) {
            self.line(field, value);
        }
    }

    fn sum(&self, counter: impl Fn(&ShardMetrics) -> &Counter) -> u64 {
        self.view.shards().iter().map(|shard| counter(shard).read()).sum()
    }

    /// Keys, keys with a deadline and expired keys of the groups led here. On the standalone port,
    /// of all groups with a replica here.
    fn counted_groups(&self) -> Vec<GroupId> {
        let (groups, node) = (self.view.groups(), self.view.node());
        let counted = groups.iter().filter(|group| match self.session.standalone {
            true => group.replicas.contains(&node),
            false => self.view.leader(group.id) == Some(node),
        });
        counted.map(|group| group.id).collect()
    }

    /// The keys, those with an expiry, and the expired ones.
    fn key_counts(&self) -> [u64; 3] {
        let mut sums = [0; 3];
        for gauges in
            self.counted_groups().into_iter().filter_map(|group| self.server.gauges(group))
        {
            let each = [&gauges.keys, &gauges.keys_with_deadline, &gauges.keys_expired];
            for (sum, gauge) in sums.iter_mut().zip(each) {
                *sum += gauge.read();
            }
        }
        sums
    }

    fn name(&self) -> String {
        Endpoint { node: self.view.node(), core: 0 }.name(self.view)
    }

    fn server(&mut self) {
        let uptime = self.view.uptime().as_secs();
        let port = self.session.listen_addr(self.view).map_or(0, |addr| addr.port());
        self.line("redis_version", REDIS_VERSION);
        self.line("flaredb_version", env!("CARGO_PKG_VERSION"));
        self.line("redis_mode", self.session.port.mode());
        self.line("os", std::env::consts::OS);
        self.line("arch_bits", usize::BITS);
        self.line("process_id", std::process::id());
        let name = self.name();
        self.line("run_id", name);
        self.line("node_id", self.view.node());
        self.line("tcp_port", port);
        self.line("uptime_in_seconds", uptime);
        self.line("uptime_in_days", uptime / 86_400);
        self.line("fsync_micros", self.view.fsync().map_or(0, |time| time.as_micros()));
    }

    fn clients(&mut self) {
        let connected = self.server.clients().len();
        self.line("connected_clients", connected);
        self.line("cluster_connections", 0);
        self.line("maxclients", self.server.settings().clients_max);
        self.line("blocked_clients", self.server.waiters().blocked_clients());
    }

    fn memory(&mut self) {
        // As in Redis it is the memory of the process; that of the keys is less.
        let (used, resident) = (used_bytes(), resident_bytes());
        self.line("used_memory", used);
        self.line("used_memory_human", format_args!("{:.2}M", mebibytes(used)));
        let (peak, machine) = (resident_peak_bytes(), cgroup_bytes().unwrap_or_else(machine_bytes));
        self.line("used_memory_peak", peak);
        self.line("used_memory_peak_human", format_args!("{:.2}M", mebibytes(peak)));
        self.line("total_system_memory", machine);
        self.line("total_system_memory_human", format_args!("{:.2}M", mebibytes(machine)));
        self.line("used_memory_rss", resident);
        self.line("used_memory_rss_human", format_args!("{:.2}M", mebibytes(resident)));
        self.line("maxmemory_policy", "noeviction");
        self.line("maxmemory_state", self.server.memory_state().name());
        let full =
            Vec::from_iter(self.server.full_nodes(self.view).iter().map(ToString::to_string));
        self.line("maxmemory_full_nodes", full.join(" "));
        self.line("number_of_cached_scripts", self.server.scripts().count());
    }

    /// Clients check this section before they send any commands.
    fn persistence(&mut self) {
        let loading = Loading::of(self.view);
        self.line("loading", u8::from(loading.is_some()));
        self.line("async_loading", 0);
        if let Some(loading) = loading {
            let elapsed = self.view.uptime();
            self.line(
                "loading_start_time",
                (self.unix_ms / 1000).saturating_sub(elapsed.as_secs()),
            );
            self.line("loading_total_bytes", loading.total);
            self.line("loading_loaded_bytes", loading.loaded);
            self.line("loading_loaded_perc", format_args!("{:.2}", loading.percent()));
            self.line("loading_eta_seconds", loading.seconds_left(elapsed));
        }
        // Tools read this as the writes that a crash would lose, and there are none.
        self.line("rdb_changes_since_last_save", 0);
        let backups = self.server.backups();
        self.line("rdb_bgsave_in_progress", u8::from(backups.is_running()));
        self.line("rdb_last_save_time", backups.newest().unwrap_or(0));
        self.line("rdb_last_bgsave_status", if backups.has_failed() { "err" } else { "ok" });
        self.line("aof_enabled", 1);
        let stuck = self.sum(|m| &m.disk_full) + self.sum(|m| &m.failed) > 0;
        self.line("aof_last_write_status", if stuck { "err" } else { "ok" });
        self.line("wal_sync", self.view.log_sync().name());
    }

    fn stats(&mut self) {
        let rates = self.server.rates(self.view);
        let totals = self.server.totals_since_reset(self.view);
        let [_, _, expired] = self.key_counts();
        self.line("total_connections_received", totals.connections);
        self.line("instantaneous_ops_per_sec", rates.commands);
        self.line("total_net_input_bytes", totals.bytes_in);
        self.line("total_net_output_bytes", totals.bytes_out);
        let kibibytes = |bytes: u64| format!("{:.2}", bytes as f64 / 1024.0);
        self.line("instantaneous_input_kbps", kibibytes(rates.bytes_in));
        self.line("instantaneous_output_kbps", kibibytes(rates.bytes_out));
        self.line("rejected_connections", self.sum(|m| &m.connections_refused));
        self.line("expired_keys", expired);
        self.line("evicted_keys", 0);
        self.line("keyspace_hits", totals.hits);
        self.line("keyspace_misses", totals.misses);
        let [channels, patterns, shard_channels] = self.server.pubsub().stats().names;
        self.line("pubsub_channels", channels);
        self.line("pubsub_patterns", patterns);
        self.line("pubsubshard_channels", shard_channels);
        self.line("wal_writes", totals.wal_writes);
        self.line("wal_writes_per_sec", rates.wal_writes);
        self.line("wal_entries", totals.wal_entries);
        self.line("wal_entries_per_sec", rates.wal_entries);
        let mean = totals.wal_entries as f64 / totals.wal_writes.max(1) as f64;
        self.line("wal_entries_per_write", format_args!("{mean:.2}"));
        self.line("wal_bytes", self.sum(|m| &m.wal_bytes));
        self.line("wal_flushes", self.sum(|m| &m.wal_flushes));
        self.line("wal_segments", self.sum(|m| &m.wal_segments));
        self.line("wal_spares", self.sum(|m| &m.wal_spares));
        self.line("wal_live_bytes", self.sum(|m| &m.wal_live_bytes));
        self.line("wal_refused", self.sum(|m| &m.wal_refused));
    }

    fn cpu(&mut self) {
        let [user, kernel] = cpu_seconds();
        self.line("used_cpu_sys", format_args!("{kernel:.2}"));
        self.line("used_cpu_user", format_args!("{user:.2}"));
    }

    /// How many error replies had which code.
    fn errors(&mut self) {
        let totals = self.server.totals_since_reset(self.view);
        let all = error_stats::by_code(totals.errors).chain([("MOVED", totals.redirects)]);
        for (code, count) in all.filter(|(_, count)| *count > 0) {
            self.line(&format!("errorstat_{code}"), format_args!("count={count}"));
        }
    }

    fn raft(&mut self) {
        self.line("proposals", self.sum(|m| &m.proposals));
        self.line("reads", self.sum(|m| &m.reads));
        let reads = LocalReads::of(self.view);
        for (field, value) in reads.info_fields() {
            self.line(field, value);
        }
        self.line("local_reads_perc", format_args!("{:.2}", reads.local_percent()));
        self.line("read_lease_obstacle", self.view.lease_obstacle().map_or("none", |it| it.name()));
        self.line("entries_applied", self.sum(|m| &m.entries_applied));
        self.line("elections_won", self.sum(|m| &m.elections_won));
        self.line("messages_sent", self.sum(|m| &m.messages_sent));
        self.line("messages_received", self.sum(|m| &m.messages_received));
        self.line("messages_dropped", self.sum(|m| &m.messages_dropped));
        self.line("frames_sent", self.sum(|m| &m.frames_sent));
        self.line("snapshots_taken", self.sum(|m| &m.snapshots_taken));
        self.line("snapshots_installed", self.sum(|m| &m.snapshots_installed));
        self.line("snapshot_bytes_sent", self.sum(|m| &m.snapshot_bytes_sent));
        self.line("requests_refused", self.sum(|m| &m.requests_refused));
    }

    fn groups(&mut self) {
        let led = self.server.led(self.view).count();
        self.line("groups_led", led);
        let mut owned: BTreeMap<u64, Vec<SlotRange>> = BTreeMap::new();
        for assignment in self.server.slot_table().assignments().iter() {
            owned.entry(assignment.group).or_default().push(assignment.slots);
        }
        for group in self.view.groups().iter() {
            let leader = self.view.leader(group.id).map_or(0, |node| node.0);
            let slots = owned.remove(&group.id.number()).into_iter().flatten().collect();
            let ranges = ranges(&slots);
            // Existing parsers expect one range in `slots`.
            let first = ranges.split(';').next().unwrap_or_default();
            let keys = self.server.gauges(group.id).map_or(0, |gauges| gauges.keys.read());
            let core = self.view.shard_of(group.id);
            let fields = format!("slots={first},leader={leader},core={core},keys={keys}");
            self.line(&format!("group{}", group.id), format_args!("{fields},ranges={ranges}"));
        }
    }

    /// The handoffs whose source has a replica here, named after their source.
    fn handoffs(&mut self) {
        let active = self.server.active_handoffs();
        let jobs = active.iter().filter_map(|group| Some((group.group, group.outgoing.as_ref()?)));
        self.line("handoffs", jobs.clone().count());
        for (from, job) in jobs {
            let [from, to] = [from, job.to].map(|id| GroupId(id).number());
            let [throttled, released] = [job.throttled, job.released].map(u8::from);
            self.line(
                &format!("handoff{from}"),
                format_args!(
                    "to={to},ranges={},percent={},copied_bytes={},throttled={throttled},\
                     released={released}",
                    ranges(&job.slots),
                    job.percent,
                    job.copied_bytes
                ),
            );
        }
    }

    fn cores(&mut self) {
        self.line("cores", self.view.shards().len());
        for (number, shard) in self.view.shards().iter().enumerate() {
            let fields: Vec<String> =
                [("commands", self.server.client_counters(number).commands.read())]
                    .into_iter()
                    .chain(shard.each())
                    .map(|(name, value)| format!("{name}={value}"))
                    .collect();
            self.line(&format!("core{number}"), fields.join(","));
        }
    }

    /// How long requests stay in each stage, all cores together, in microseconds.
    fn stages(&mut self) {
        let shards = self.view.shards();
        let names: Vec<_> = shards.iter().take(1).flat_map(|s| s.stages.each()).collect();
        for (place, (name, _)) in names.into_iter().enumerate() {
            let mut sum = Durations::default();
            for (_, histogram) in shards.iter().filter_map(|s| s.stages.each().nth(place)) {
                histogram.add_to(&mut sum);
            }
            let [half, most, max] = [0.5, 0.99, 1.0].map(|part| sum.quantile(part).as_micros());
            let count = sum.count();
            self.line(
                &format!("stage_{name}"),
                format_args!("count={count},p50={half},p99={most},max={max}"),
            );
        }
    }

    /// How often each command came, and how long its clients waited in all.
    fn command_calls(&mut self) {
        for (spec, times) in SPECS.iter().zip(self.server.times()) {
            let (calls, micros) = (times.count(), times.sum().as_micros());
            if calls > 0 {
                let each = micros as f64 / calls as f64;
                self.line(
                    &format!("cmdstat_{}", spec.name),
                    format_args!("calls={calls},usec={micros},usec_per_call={each:.2}"),
                );
            }
        }
    }

    fn command_latencies(&mut self) {
        for (spec, times) in SPECS.iter().zip(self.server.times()) {
            if times.count() > 0 {
                let at = |part| times.quantile(part).as_micros();
                let [half, most, nearly] = [0.5, 0.99, 0.999].map(at);
                self.line(
                    &format!("latency_percentiles_usec_{}", spec.name),
                    format_args!("p50={half},p99={most},p99.9={nearly}"),
                );
            }
        }
    }

    fn cluster(&mut self) {
        if self.session.standalone {
            return self.line("cluster_enabled", 0);
        }
        let health = Health::of(self.view, self.server.slot_table());
        self.line("cluster_enabled", 1);
        self.line("cluster_state", if health.is_ok() { "ok" } else { "fail" });
        self.line("cluster_slots_ok", health.reachable);
    }

    fn keyspace(&mut self) {
        let [mut keys, mut expiring, _] = self.key_counts();
        let mut all = self.server.database_totals(&self.counted_groups());
        for [own, own_expiring] in all.values() {
            (keys, expiring) = (keys.saturating_sub(*own), expiring.saturating_sub(*own_expiring));
        }
        all.insert(Database::DEFAULT, [keys, expiring]);
        for (database, [keys, expiring]) in all.into_iter().filter(|(_, [keys, _])| *keys > 0) {
            let name = format!("db{}", database.number());
            self.line(&name, format_args!("keys={keys},expires={expiring},avg_ttl=0"));
        }
    }
}

/// Returns `0-99;200-299` or `none`. A comma would end the field.
fn ranges(slots: &SlotSet) -> String {
    let all: Vec<_> = slots.ranges().iter().map(|r| format!("{}-{}", r.first, r.last)).collect();
    if all.is_empty() { "none".to_owned() } else { all.join(";") }
}

fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

#[cfg(test)]
mod tests {
    use engine::{ConnectionInfo, NodeId};

    use super::*;
    use crate::config::settings::Settings;

    /// Fails if a metric follows a field that does not exist, or repeats a field's name.
    #[test]
    fn every_declared_metric_is_shown_once() {
        let server = Server::new(Settings::for_tests());
        let info = ConnectionInfo { id: 1, peer: ([127, 0, 0, 1], 1).into(), shard: 0 };
        let view = NodeView::new(NodeId(1), 1, Vec::new(), Vec::new(), 1, None);
        let text = text(&Session::new(info, server), &view, 0, &[]);
        for field in crate::state::metrics::info_fields() {
            assert_eq!(text.matches(&format!("\n{field}:")).count(), 1, "{field} in {text}");
        }
    }
}
