//! Turns the settings that were read into a [`Config`], and lists them with their origins.

use super::table::SETTINGS;
use super::values::{cores, is_auto, keyword, log_sync, on_corruption, port_per_core};
use super::{Config, ConfigError, NumberOrWord, Origin, Sources};

impl Config {
    /// Validates the settings. A joining node may lack `groups`; see [`Self::learn_groups`].
    pub(crate) fn new(sources: Sources) -> Result<Self, ConfigError> {
        let Sources { mut values, mut origins } = sources.with_password_files()?;
        super::shared_file::complete(&mut values, &mut origins)?;
        let missing = ConfigError::Missing;
        let node = values.node.ok_or(missing("node"))?;
        let cluster = values.cluster.clone().ok_or(missing("cluster"))?;
        let nodes = values.nodes.as_mut().ok_or(missing("nodes"))?;
        nodes.sort_by_key(|node| node.id);
        let nodes = nodes.clone();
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
        let mut config = Self {
            groups: groups.unwrap_or(2 * cores * nodes.len()),
            log_sync: log_sync(&values.log_sync)?,
            on_wal_corruption: on_corruption(&values.on_wal_corruption)?,
            auto_repair: keyword(&values.on_wal_corruption) == "repair",
            port_per_core: port_per_core(&values.client_endpoint)?,
            cluster_secret: super::tls::read_secret(&values)?,
            node,
            cluster,
            nodes,
            data,
            cores,
            values,
            origins,
        };
        // `describe` shows the number of cores, and each keyword in its standard form.
        let values = &mut config.values;
        values.cores = NumberOrWord::Number(cores as u64);
        for word in
            [&mut values.log_sync, &mut values.on_wal_corruption, &mut values.client_endpoint]
        {
            *word = keyword(word);
        }
        config.check()?;
        Ok(config)
    }

    /// Returns one line per setting with its name, source and value. The password is redacted.
    #[must_use]
    pub(crate) fn describe(&self) -> String {
        let width = SETTINGS.iter().map(|setting| setting.key.len()).max().unwrap_or(0);
        let lines = SETTINGS.iter().map(|setting| {
            let value = match setting.key {
                "groups" if self.lacks_groups() => "(from the cluster)".to_owned(),
                "groups" => self.groups.to_string(),
                _ => (setting.show)(&self.values).unwrap_or_else(|| format!("({})", setting.unset)),
            };
            let origin = self.origins.get(setting.key).unwrap_or(&Origin::Default);
            format!("{:<width$} {origin:<14} {value}\n", setting.key)
        });
        lines.collect()
    }
}
