//! Finds a field that a tagged, untagged or flattened type has ignored.
//!
//! Such a field is missing when the value is written again. So is an alias, or a field that is
//! skipped while it is empty, but another value in those changes the result.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::PARSED_BYTES_MAX;
use super::strict::{self, Options};

/// Each missing name costs a parse of the whole text.
const NAMES_MAX: usize = 64;

pub(super) fn find<T>(text: &[u8], value: &T, options: &Options) -> Option<String>
where
    T: Serialize + DeserializeOwned,
{
    let (mut sent, kept) = (serde_json::from_slice(text).ok()?, serde_json::to_value(value).ok()?);
    let mut missing = BTreeMap::new();
    collect_missing(&sent, &kept, &mut Vec::new(), &mut missing);
    let has_no_effect = |(_, pointer): &(String, String)| {
        let mut replace = |new| Some(std::mem::replace(sent.pointer_mut(pointer)?, new));
        let Some(original) = replace(Value::from("\0")) else { return false };
        let changed = strict::parse::<T>(sent.to_string().as_bytes(), options);
        if let Some(field) = sent.pointer_mut(pointer) {
            *field = original;
        }
        changed.and_then(serde_json::to_value).is_ok_and(|changed| changed == kept)
    };
    missing
        .into_iter()
        .take(PARSED_BYTES_MAX.div_ceil(text.len()))
        .find(has_no_effect)
        .map(|it| it.0)
}

/// Adds the names that only `sent` has, each with the JSON pointer to its first place.
fn collect_missing(
    sent: &Value,
    kept: &Value,
    path: &mut Vec<String>,
    missing: &mut BTreeMap<String, String>,
) {
    match (sent, kept) {
        (Value::Array(sent), Value::Array(kept)) => {
            for (index, (sent, kept)) in sent.iter().zip(kept).enumerate() {
                path.push(format!("/{index}"));
                collect_missing(sent, kept, path, missing);
                path.pop();
            }
        }
        (Value::Object(sent), Value::Object(kept)) => {
            for (name, sent) in sent {
                path.push(format!("/{}", name.replace('~', "~0").replace('/', "~1")));
                match kept.get(name) {
                    Some(kept) => collect_missing(sent, kept, path, missing),
                    None if missing.len() == NAMES_MAX => {}
                    None => _ = missing.entry(name.clone()).or_insert_with(|| path.concat()),
                }
                path.pop();
            }
        }
        _ => {}
    }
}
