//! Reads settings from the TOML file, the environment and the flags.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::Path;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches};
use serde::de::Error as _;
use server_common::config_file::{self, Place};
use toml::de::{DeTable, Error};

use super::service_links::is_service_link;
use super::setting::{Setting, variable};
use super::table::{SETTINGS, Values};
use super::tuning::Tuning;
use super::values::{explained, invalid};
use super::{ConfigError, LimitsEntry, Origin};

/// The variables that only the tools read, without their prefix.
const TOOL_VARIABLES: &[&str] = &["USER"];

/// Unvalidated settings, starting with the defaults. Each source overrides those read before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sources {
    pub(super) values: Values,
    pub(super) origins: BTreeMap<&'static str, Origin>,
}

impl Default for Sources {
    fn default() -> Self {
        let origins = SETTINGS.iter().map(|setting| (setting.key, Origin::Default)).collect();
        Self { values: Values::default(), origins }
    }
}

impl Sources {
    /// Returns the flags that [`Self::read_flags`] reads.
    pub(crate) fn flags() -> impl Iterator<Item = Arg> {
        SETTINGS.iter().filter_map(Setting::arg)
    }

    /// Returns the values read so far, which may be incomplete and are not validated.
    pub(crate) fn into_values(self) -> Values {
        self.values
    }

    pub(crate) fn of(values: Values) -> Self {
        Self { values, ..Self::default() }
    }

    pub(crate) fn from_file(path: &Path) -> Result<Self, ConfigError> {
        let failed = |error| ConfigError::Read { path: path.into(), error };
        let mut sources = Self::default();
        sources.read_toml(path, &config_file::read(path).map_err(failed)?)?;
        Ok(sources)
    }

    pub(super) fn read_toml(&mut self, path: &Path, text: &str) -> Result<(), ConfigError> {
        let table = DeTable::parse(text).map_err(|error| toml_error(path, text, &error, 0))?;
        for (name, value) in table.into_inner() {
            let fail = |error| toml_error(path, text, &error, name.span().start);
            let Some(setting) = SETTINGS.iter().find(|it| it.key == name.as_ref()) else {
                let known = Vec::from_iter(SETTINGS.iter().map(|it| it.key)).join("`, `");
                let message = format!("unknown field `{name}`, expected one of `{known}`");
                return Err(fail(Error::custom(message)));
            };
            self.origins.insert(setting.key, Origin::File);
            (setting.read_toml)(&mut self.values, value.into()).map_err(fail)?;
        }
        Ok(())
    }

    /// Reads a variable unless it belongs to another program.
    pub(crate) fn read_variable(&mut self, name: &OsStr, value: &OsStr) -> Result<(), ConfigError> {
        let name = name.to_string_lossy();
        let suffix = name.strip_prefix("FLAREDB_");
        let is_foreign = |suffix: &str| {
            TOOL_VARIABLES.contains(&suffix) || is_service_link(suffix, value.as_encoded_bytes())
        };
        if suffix.is_none_or(is_foreign) {
            return Ok(());
        }
        let text = value.to_str().ok_or_else(|| ConfigError::NotText(name.to_string()))?;
        let unknown = || ConfigError::UnknownVariable(name.to_string());
        let setting = SETTINGS.iter().find(|it| variable(it.key) == name);
        let Setting { key, read_text, .. } = setting.ok_or_else(unknown)?;
        self.origins.insert(key, Origin::Environment);
        read_text(&mut self.values, text)
            .ok_or_else(unknown)?
            .map_err(|why| invalid(key, text, why))
    }

    pub(crate) fn read_flags(&mut self, flags: &ArgMatches) -> Result<(), ConfigError> {
        let is_given = |key| flags.value_source(key) == Some(ValueSource::CommandLine);
        for setting in SETTINGS.iter().filter(|s| s.flag.is_some() && is_given(s.key)) {
            self.origins.insert(setting.key, Origin::Flag);
            if let Ok(Some(text)) = flags.try_get_one::<String>(setting.key) {
                let parsed = (setting.read_text)(&mut self.values, text).transpose();
                parsed.map_err(|why| invalid(setting.key, text, why))?;
            } else {
                (setting.read_flag)(&mut self.values, flags);
            }
        }
        Ok(())
    }
}

/// Adds the line number to `error`. `offset` locates an error that has no position of its own.
fn toml_error(path: &Path, text: &str, error: &Error, offset: usize) -> ConfigError {
    let offset = error.span().map_or(offset, |span| span.start);
    let line = text.get(..offset).unwrap_or_default().matches('\n').count() + 1;
    let message = explained(error.message());
    let message = config_file::explain(text, offset, &message, place_of)
        .unwrap_or_else(|| format!("line {line}: {message}"));
    ConfigError::Toml { path: path.to_owned(), message }
}

/// Finds a setting in any table, given its name with underscores.
fn place_of(name: &str) -> Option<Place> {
    let name = match name {
        "maxmemory" => "memory_bytes_max",
        "requirepass" => "password",
        other => other,
    };
    let parameter = name.replace('_', "-");
    if SETTINGS.iter().any(|it| it.key == name) {
        Some(Place::TopLevel(name.into()))
    } else if Tuning::has(&parameter) {
        Some(Place::Table("[tuning]", parameter))
    } else {
        let is_limit = toml::from_str::<LimitsEntry>(&format!("{name:?} = 1")).is_ok();
        is_limit.then(|| Place::Table("[limits]", name.into()))
    }
}
