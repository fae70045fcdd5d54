//! Converts between the table's [`Values`] and the public fields of [`Config`], which are a view of
//! them. A new setting needs no change here.

use engine::OnCorruption;

use super::table::{SETTINGS, Values};
use super::values::{cores, is_auto, keyword, log_sync, on_corruption, port_per_core};
use super::{Config, ConfigError, NodeEntry, NumberOrWord, Origin, Sources};

/// Builds a struct from the given fields, and from clones of those that both types have.
macro_rules! with_shared_fields {
    ($from:ident, $($rest:tt)+) => {
        with_shared_fields! {
            @[listen_peer listen_client join replicas pin read_leases segment_bytes
              snapshot_log_bytes value_bytes_max memory_bytes_max password standalone zone http log
              log_json tls client_tls limits tuning] $from $($rest)+
        }
    };
    (@[$($key:ident)+] $from:ident $type:ident { $($fields:tt)+ }) => {
        $type { $($key: $from.$key.clone(),)+ $($fields)+ }
    };
}

impl Config {
    /// Validates the settings. A joining node may lack `groups`; see [`Self::learn_groups`].
    pub(crate) fn new(sources: Sources) -> Result<Self, ConfigError> {
        let Sources { mut values, mut origins } = sources.with_password_files()?;
        super::shared_file::complete(&mut values, &mut origins)?;
        let missing = ConfigError::Missing;
        let node = values.node.ok_or(missing("node"))?;
        let cluster = values.cluster.clone().ok_or(missing("cluster"))?;
        let nodes = values.nodes.as_ref().ok_or(missing("nodes"))?;
        let mut nodes: Vec<_> = nodes.iter().map(NodeEntry::of).collect();
        nodes.sort_by_key(|node| node.id);
        let data = values.data.clone().ok_or(missing("data"))?;
        super::defaults::keep_earlier(&data, &mut values, &mut origins);
        // A machine that gains or loses CPUs still has the same WALs.
        let recorded = engine::shards_of(&data).filter(|_| is_auto(&values.cores));
        origins.extend(recorded.map(|_| ("cores", Origin::Folder)));
        let listed = values.cpus.as_ref().map(Vec::len).filter(|_| is_auto(&values.cores));
        let cores = recorded.or(listed).map_or_else(|| cores(&values.cores), Ok)?;
        let mut groups = values.groups;
        if groups.is_none() {
            // The count must not follow the number of nodes, or keys would map to other groups.
            groups = engine::key_groups_of(&data).map(|groups| groups as usize);
            if groups == Some(0) {
                let why = "the data directory does not record the group count; set it once to \
                           the value at first start (by default 2 x cores x nodes)";
                return Err(ConfigError::Needed { key: "groups", why });
            }
            origins.extend(groups.map(|_| ("groups", Origin::Folder)));
        }
        let mut config = with_shared_fields!(
            values,
            Self {
                groups: groups.unwrap_or(2 * cores * nodes.len()),
                log_sync: log_sync(&values.log_sync)?,
                on_wal_corruption: on_corruption(&values.on_wal_corruption)?,
                auto_repair: keyword(&values.on_wal_corruption) == "repair",
                log_bytes_max: values.log_bytes_max.unwrap_or(u64::MAX),
                port_per_core: port_per_core(&values.client_endpoint)?,
                cluster_secret: super::tls::read_secret(&values)?,
                node,
                cluster,
                nodes,
                data,
                cores,
                values,
                origins
            }
        );
        // Configurations that differ only in spelling are equal.
        config.values = config.values();
        config.check()?;
        Ok(config)
    }

    /// Returns a copy of all settings, including changes to the public fields.
    #[allow(clippy::needless_update, reason = "new settings have no public field")]
    pub(crate) fn values(&self) -> Values {
        let on_corruption = match self.on_wal_corruption {
            _ if self.auto_repair => "repair",
            OnCorruption::Fail => "fail",
            OnCorruption::Isolate => "isolate",
        };
        with_shared_fields!(
            self,
            Values {
                node: Some(self.node),
                cluster: Some(self.cluster.clone()),
                nodes: Some(self.node_addresses()),
                data: Some(self.data.clone()),
                cores: NumberOrWord::Number(self.cores as u64),
                groups: Some(self.groups),
                log_sync: self.log_sync.name().into(),
                on_wal_corruption: on_corruption.into(),
                log_bytes_max: Some(self.log_bytes_max).filter(|&max| max != u64::MAX),
                client_endpoint: if self.port_per_core { "core" } else { "node" }.into(),
                ..self.values.clone()
            }
        )
    }

    /// Returns one line per setting with its name, source and value. The password is redacted.
    #[must_use]
    pub fn describe(&self) -> String {
        let values = self.values();
        let width = SETTINGS.iter().map(|setting| setting.key.len()).max().unwrap_or(0);
        let lines = SETTINGS.iter().map(|setting| {
            let value = match setting.key {
                "groups" if self.lacks_groups() => "(from the cluster)".to_owned(),
                _ => (setting.show)(&values).unwrap_or_else(|| format!("({})", setting.unset)),
            };
            let origin = self.origins.get(setting.key).unwrap_or(&Origin::Default);
            format!("{:<width$} {origin:<14} {value}\n", setting.key)
        });
        lines.collect()
    }
}
