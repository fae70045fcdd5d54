//! Settings that have two spellings. Rust fields are named after the alias.

use super::table::SETTINGS;

/// `(standard name, alias)` in `[limits]`, matching the `serde` attributes on the fields.
const ALIASES: [(&str, &str); 7] = [
    ("throttle_bytes_per_second", "flood_bytes_per_second"),
    ("core_client_requests_max", "door_requests_max"),
    ("core_client_bytes_max", "door_bytes_max"),
    ("core_client_input_bytes_max", "door_input_bytes_max"),
    ("core_client_output_bytes_max", "door_output_bytes_max"),
    ("read_reply_bytes_max", "answer_bytes_max"),
    ("wal_pending_bytes_max", "log_fill_bytes_max"),
];

/// Returns the standard name of the setting stored in `field`.
pub(super) fn standard_name(field: &str) -> &str {
    ALIASES.iter().find(|(_, alias)| *alias == field).map_or(field, |(name, _)| name)
}

/// Rewords serde's "duplicate field" error to name both spellings. A key that is repeated with the
/// same spelling never reaches serde: the TOML parser rejects it.
pub(super) fn explain_conflict(message: &str) -> Option<String> {
    let field = message.strip_prefix("duplicate field `")?.strip_suffix('`')?;
    let top_level = SETTINGS.iter().filter_map(|setting| Some((setting.key, setting.alias?)));
    let (name, alias) = top_level.chain(ALIASES).find(|(name, _)| *name == field)?;
    Some(format!("`{name}` and its alias `{alias}` are both set; remove one"))
}
