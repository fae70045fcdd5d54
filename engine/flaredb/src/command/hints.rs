//! Key specifications and command tips, in Redis's terms. COMMAND returns them to clients and
//! proxies that do their own routing.

use super::Spec;
use crate::resp::{Args, Writer};
use crate::spec::Keys;

/// Returns the flags of the key with this index, in a command with these words.
pub(super) fn use_of(spec: &Spec, args: &Args<'_>, index: usize) -> &'static str {
    let uses = spec.key_flags(spec.sub_named(args.at(1)).map(Spec::meta));
    spec.key_use_by.map_or(uses[index.min(uses.len() - 1)], |key_use| key_use(args))
}

/// Writes the tips and key specifications of `row`, which is `spec` or one of its subcommands.
pub(super) fn describe(spec: &Spec, row: &Spec, writer: &mut Writer<'_>) {
    writer.set(row.tips.len());
    row.tips.iter().for_each(|tip| writer.bulk(tip.as_bytes()));
    let uses = spec.key_flags(Some(row));
    if spec.keys.are_movable() {
        return describe_movable(spec.keys, uses, writer);
    }
    let Some((first, last, step)) = spec.keys.fixed().filter(|_| row.subs.is_empty()) else {
        return writer.set(0);
    };
    writer.set(uses.len());
    for (place, flags) in uses.iter().enumerate() {
        // The last key from the first one on, or from the end.
        let last = match last as i64 {
            _ if place + 1 < uses.len() => 0,
            last @ ..0 => last,
            last => last - (first + place) as i64,
        };
        begin_key_spec(flags, writer);
        found_by(writer, "index", &[("index", (first + place) as i64)]);
        let range = [("lastkey", last), ("keystep", step as i64), ("limit", 0)];
        writer.bulk(b"find_keys");
        found_by(writer, "range", &range);
    }
}

/// Writes the key specifications of a command whose keys depend on its arguments.
fn describe_movable(keys: Keys, uses: &[&str], writer: &mut Writer<'_>) {
    let has_first = keys.fixed().is_some();
    // Only the options of SORT begin at word 2, and it has no STOREDIST.
    let has_distances = matches!(keys, Keys::Storing { options_from: 3.. });
    writer.set(1 + usize::from(has_first) + usize::from(has_distances));
    let one_key = [("lastkey", 0), ("keystep", 1), ("limit", 0)];
    if has_first {
        begin_key_spec(uses[0], writer);
        found_by(writer, "index", &[("index", 1)]);
        writer.bulk(b"find_keys");
        found_by(writer, "range", &one_key);
    }
    begin_key_spec(uses[uses.len() - 1], writer);
    let (keyword, start, range) = match keys {
        Keys::Storing { options_from } => ("STORE", options_from, one_key),
        Keys::Streams { has_group } => {
            let range = [("lastkey", -1), ("keystep", 1), ("limit", 2)];
            ("STREAMS", if has_group { 4 } else { 1 }, range)
        }
        _ => {
            let count_at = if let Keys::Counted { count_at, .. } = keys { count_at } else { 1 };
            found_by(writer, "index", &[("index", count_at as i64)]);
            writer.bulk(b"find_keys");
            let found = [("keynumidx", 0), ("firstkey", 1), ("keystep", keys.step() as i64)];
            return found_by(writer, "keynum", &found);
        }
    };
    found_after(keyword, start, &range, writer);
    if has_distances {
        begin_key_spec(uses[uses.len() - 1], writer);
        found_after("STOREDIST", start, &range, writer);
    }
}

fn found_after(keyword: &str, start: usize, range: &[(&str, i64)], writer: &mut Writer<'_>) {
    begin_search_spec(writer, "keyword", 2);
    ["keyword", keyword, "startfrom"].iter().for_each(|word| writer.bulk(word.as_bytes()));
    writer.integer(start as i64);
    writer.bulk(b"find_keys");
    found_by(writer, "range", range);
}

fn begin_key_spec(flags: &str, writer: &mut Writer<'_>) {
    writer.map(3);
    writer.bulk(b"flags");
    words(flags, writer);
    writer.bulk(b"begin_search");
}

/// Writes these words as a set.
pub(super) fn words(text: &str, writer: &mut Writer<'_>) {
    writer.set(text.split(' ').count());
    text.split(' ').for_each(|word| writer.status(word));
}

fn begin_search_spec(writer: &mut Writer<'_>, kind: &str, fields: usize) {
    writer.map(2);
    writer.bulk(b"type");
    writer.bulk(kind.as_bytes());
    writer.bulk(b"spec");
    writer.map(fields);
}

fn found_by(writer: &mut Writer<'_>, kind: &str, numbers: &[(&str, i64)]) {
    begin_search_spec(writer, kind, numbers.len());
    for (name, number) in numbers {
        writer.bulk(name.as_bytes());
        writer.integer(*number);
    }
}
