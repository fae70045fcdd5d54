//! A row of the table of settings, and the macro that declares the table.

use clap::{Arg, ArgMatches};
use toml::de::{Error, ValueDeserializer};

use super::syntax::{Flag, Parsed};
use super::table::Values;

/// Describes the unset value of a setting that must be set.
pub(super) const REQUIRED: &str = "required";

/// A row's [`Syntax`](super::syntax::Syntax), applied to its field of [`Values`].
pub(super) struct Setting {
    pub(super) key: &'static str,
    pub(super) help: &'static str,
    pub(super) unset: &'static str,
    pub(super) flag: Option<Flag>,
    pub(super) read_toml: fn(&mut Values, ValueDeserializer<'_>) -> Result<(), Error>,
    /// Returns `None` for a table, which has no text form.
    pub(super) read_text: fn(&mut Values, &str) -> Option<Parsed<()>>,
    /// Stores the value that clap has parsed.
    pub(super) read_flag: fn(&mut Values, &ArgMatches),
    pub(super) show: fn(&Values) -> Option<String>,
    /// Returns the requirement that the value violates.
    pub(super) violation: fn(&Values) -> Option<&'static str>,
}

impl Setting {
    /// Returns the flag. Its default and variable are only help text: declared to clap, their
    /// values would count as flags and override the file.
    pub(super) fn arg(&self) -> Option<Arg> {
        let (value_name, finish) = self.flag?;
        let default = match (self.show)(&Values::default()).as_deref().unwrap_or(self.unset) {
            REQUIRED => "(required)".to_owned(),
            default => format!("[default: {default}]"),
        };
        let help = format!("{} {default} [env: {}]", self.help.trim(), variable(self.key));
        // clap takes only static names.
        let arg = Arg::new(self.key).long(&*self.key.replace('_', "-").leak());
        Some(finish(arg.value_name(value_name).help(help)))
    }
}

/// Returns the environment variable for a key.
pub(super) fn variable(name: &str) -> String {
    format!("FLAREDB_{}", name.to_ascii_uppercase())
}

/// Declares `Values` and `SETTINGS`; see [`super::table`].
macro_rules! settings {
    (@field $type:ty) => { Option<$type> };
    (@field $type:ty, $default:expr) => { $type };
    ($($(#[doc = $help:literal])+ $key:ident: $type:ty $(= $default:expr)?, $syntax:expr;)+) => {
        /// The value of each setting.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub(crate) struct Values {
            $(pub(crate) $key: settings!(@field $type $(, $default)?),)+
        }

        impl Default for Values {
            fn default() -> Self {
                Self { $($key: None$(.unwrap_or($default))?,)+ }
            }
        }

        // `into` converts between a value and its field, whether or not that is an `Option`.
        pub(super) static SETTINGS: &[super::setting::Setting] = &[$({
            const SYNTAX: super::syntax::Syntax<$type> = $syntax;
            const GET: fn(&Values) -> Option<&$type> = |values| (&values.$key).into();
            const SET: fn(&mut Values, $type) = |values, value| values.$key = value.into();
            super::setting::Setting {
                key: stringify!($key),
                help: concat!($($help),+),
                unset: SYNTAX.unset,
                flag: SYNTAX.flag,
                read_toml: |values, from| (SYNTAX.toml)(from).map(|value| SET(values, value)),
                read_text: |values, text| Some(SYNTAX.text?(text).map(|value| SET(values, value))),
                read_flag: |values, flags| {
                    if let Some(value) = flags.get_one::<$type>(stringify!($key)) {
                        SET(values, value.clone());
                    }
                },
                show: |values| GET(values).map(SYNTAX.show),
                violation: |values| {
                    GET(values).is_some_and(|v| !(SYNTAX.is_valid)(v)).then_some(SYNTAX.requirement)
                },
            }
        }),+];
    };
}
pub(super) use settings;
