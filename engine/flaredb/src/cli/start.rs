//! The flags of `flaredb start`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{ArgMatches, Args};

use crate::config::{Config, ConfigError, Sources};

#[derive(Debug, Args)]
#[command(next_line_help = true, args = Sources::flags())]
#[group(skip)]
pub(super) struct StartOptions {
    /// Configuration file (TOML); no file is read unless one is given
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Validate the settings, print each with its source and value, and exit
    #[arg(long)]
    pub(super) check: bool,
}

impl StartOptions {
    /// Merges the flags in `command_line` with the environment and the configuration file.
    pub(super) fn config(&self, command_line: &ArgMatches) -> Result<Config, ConfigError> {
        let file = self.config.as_deref().map(Sources::from_file).transpose()?;
        let mut sources = file.unwrap_or_default();
        for (name, value) in BTreeMap::from_iter(std::env::vars_os()) {
            sources.read_variable(&name, &value)?;
        }
        if let Some((_, flags)) = command_line.subcommand() {
            sources.read_flags(flags)?;
        }
        Ok(Config::new(sources)?.with_cgroup_limit(1))
    }
}
