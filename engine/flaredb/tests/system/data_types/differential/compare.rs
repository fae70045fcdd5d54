//! The differences that are tolerated in replies about collections.

use test_support::resp::Value;

use crate::differential::Tester;

/// Commands whose elements come in any order.
const UNORDERED: [&str; 5] = ["KEYS", "SMEMBERS", "SINTER", "SUNION", "SDIFF"];

/// The fields of XINFO that describe Redis's storage or features that FlareDB lacks.
const FOREIGN_FIELDS: [&str; 5] = ["radix-tree-", "idmp-", "pids-", "iids-", "nacked-"];
/// Unix times in milliseconds are higher than this, and all counts are lower.
const TIME_MIN: i64 = 1 << 40;

pub(super) fn is_tolerated(
    tester: &mut Tester,
    command: &[String],
    ours: &Value,
    theirs: &Value,
) -> bool {
    let [ours, theirs] = [ours, theirs].map(|it| normalize(&command[0], it, tester.is_newer()));
    ours == theirs || shape(&ours) == shape(&theirs) && lists_a_set_unsorted(tester, command)
}

/// Such a reply has no defined order. Any key may have become a set.
fn lists_a_set_unsorted(tester: &mut Tester, command: &[String]) -> bool {
    let [_, redis] = tester.servers();
    command[0].starts_with("SORT")
        && command.iter().any(|word| word == "nosort")
        && redis.call(&["TYPE", &command[1]]) == "+set"
}

/// Returns the reply to the command `name` in a form that can be compared.
///
/// FlareDB follows Redis 8. Unless the control `is_newer` than Redis 7, which formats scores and
/// words some errors differently, scores are compared as numbers and errors only as errors.
fn normalize(name: &str, reply: &Value, is_newer: bool) -> Value {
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
