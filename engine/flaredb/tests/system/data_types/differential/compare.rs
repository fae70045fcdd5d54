//! Removes from a reply what may differ between two correct servers.

use super::wire::Value;

/// Commands whose elements come in any order.
const UNORDERED: [&str; 5] = ["KEYS", "SMEMBERS", "SINTER", "SUNION", "SDIFF"];

/// The fields of XINFO that describe Redis's storage or features that FlareDB lacks.
const FOREIGN_FIELDS: [&str; 5] = ["radix-tree-", "idmp-", "pids-", "iids-", "nacked-"];
/// Unix times in milliseconds are higher than this, and all counts are lower.
const TIME_MIN: i64 = 1 << 40;

/// Returns the reply to the command `name` in a form that can be compared.
///
/// FlareDB follows Redis 8. Unless the control `is_newer` than Redis 7, which formats scores and
/// words some errors differently, scores are compared as numbers and errors only as errors.
pub(super) fn normalize(name: &str, reply: &Value, is_newer: bool) -> Value {
    match reply {
        Value::Aggregate(kind, items) => {
            let mut items: Vec<_> = items.iter().map(|i| normalize(name, i, is_newer)).collect();
            if UNORDERED.contains(&name) {
                items.sort();
            } else if name == "XINFO" {
                items = without_times(&items);
            } else if let ("XPENDING", [Value::Scalar(b'$', _), _, idle, _]) =
                (name, &mut items[..])
            {
                *idle = Value::Scalar(b':', Vec::new());
            }
            Value::Aggregate(*kind, items)
        }
        Value::Scalar(b'-', _) if !is_newer => Value::Scalar(b'-', Vec::new()),
        Value::Scalar(b'$' | b',', _) if !is_newer && name.contains('Z') => as_number(reply),
        // Whether Redis keeps the sign of a zero score depends on the encoding.
        Value::Scalar(kind, text) if name.contains('Z') && text == b"-0" => {
            Value::Scalar(*kind, b"0".to_vec())
        }
        Value::Scalar(..) => reply.clone(),
    }
}

/// Removes the times and the foreign fields from a map or a list in the reply to XINFO.
fn without_times(items: &[Value]) -> Vec<Value> {
    let (mut kept, mut items) = (Vec::new(), items.iter());
    while let Some(item) = items.next() {
        let text = String::from_utf8_lossy(item.bytes());
        if FOREIGN_FIELDS.iter().any(|prefix| text.starts_with(prefix)) {
            items.next();
        } else if text == "lag" {
            // In Redis it can be negative after XSETID.
            let lag = items.next().cloned();
            let is_negative = |it: &Value| it.kind() == b':' && it.bytes().starts_with(b"-");
            kept.extend(
                lag.map(|it| if is_negative(&it) { Value::Scalar(b':', "0".into()) } else { it }),
            );
        } else if text == "idle" || text == "inactive" {
            kept.extend(items.next().filter(|time| time.bytes() == b"-1").cloned());
        } else if item.kind() != b':' || text.parse().is_ok_and(|it: i64| it < TIME_MIN) {
            kept.push(item.clone());
        }
    }
    kept
}

/// Returns a scalar that holds a number in one canonical notation, and any other unchanged.
pub(super) fn as_number(value: &Value) -> Value {
    match String::from_utf8_lossy(value.bytes()).parse::<f64>() {
        // Adding zero turns -0 into 0.
        Ok(number) => Value::Scalar(value.kind(), format!("{:?}", number + 0.0).into_bytes()),
        Err(_) => value.clone(),
    }
}

/// Returns the types and lengths of a reply, without its strings and scores.
pub(super) fn shape(reply: &Value) -> Value {
    match reply {
        Value::Aggregate(kind, items) => Value::Aggregate(*kind, items.iter().map(shape).collect()),
        Value::Scalar(kind @ (b'$' | b','), _) => Value::Scalar(*kind, Vec::new()),
        Value::Scalar(..) => reply.clone(),
    }
}

/// Describes where two unequal replies first differ.
pub(super) fn difference(ours: &Value, theirs: &Value) -> String {
    let is_alike = ours.kind() == theirs.kind() && ours.items().len() == theirs.items().len();
    let mut pairs = ours.items().iter().zip(theirs.items()).enumerate();
    match pairs.find(|(_, (a, b))| a != b) {
        Some((at, (a, b))) if is_alike => format!("[{at}]{}", difference(a, b)),
        _ => format!(
            "\n  FlareDB {:.300}\n  Redis   {:.300}",
            format!("{ours:?}"),
            format!("{theirs:?}")
        ),
    }
}
