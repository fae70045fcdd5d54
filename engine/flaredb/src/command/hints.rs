//! Key specifications and command tips, in Redis's terms. COMMAND returns them to clients and
//! proxies that do their own routing.

use super::spec::{READ, Spec};
use crate::kv::types::Keys;
use crate::resp::{Args, Writer};

/// How a command uses its keys; one that uses its first key in another way than the next has two.
fn uses(spec: &Spec) -> &'static [&'static str] {
    let own = spec.collection.map_or(&[][..], |id| id.command().key_use);
    match spec.name {
        _ if !own.is_empty() => own,
        "exists" | "touch" | "watch" | "type" | "strlen" | "hlen" | "hexists" | "hstrlen"
        | "object" | "memory" => &["RO"],
        "set" | "flare.once" => &["RW access update variable_flags"],
        "ssubscribe" | "sunsubscribe" | "spublish" => &["not_key"],
        "setnx" | "msetnx" => &["OW insert"],
        "setex" | "psetex" | "mset" | "restore" => &["OW update"],
        "append" | "hsetnx" => &["RW insert"],
        "hdel" => &["RW delete"],
        "hexpire" | "hpexpire" | "hexpireat" | "hpexpireat" | "hpersist" | "hsetex" => {
            &["RW update"]
        }
        "del" | "unlink" | "delifeq" => &["RM delete"],
        "getdel" | "hgetdel" => &["RW access delete"],
        "delex" => &["RW delete variable_flags"],
        "copy" => &["RO access", "OW update"],
        "rename" => &["RW access delete", "OW update"],
        "renamenx" => &["RW access delete", "OW insert"],
        "setrange" | "hset" | "hmset" | "persist" | "expire" | "pexpire" | "expireat"
        | "pexpireat" => &["RW update"],
        _ if spec.flags & READ != 0 => &["RO access"],
        _ => &["RW access update"],
    }
}

/// What a command does to its first key, or the next, with these options.
pub(super) fn use_of(spec: &Spec, args: &Args<'_>, place: usize) -> &'static str {
    let has = |word: &str| args.from(3).any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
    match spec.name {
        "set" if has("get") => "RW access update",
        "set" if has("ifeq") => "RW update",
        "set" => "OW update",
        "delex" if args.len() > 2 => "RW delete",
        "delex" => "RM delete",
        _ => {
            let uses = uses(spec);
            uses.get(place).or(uses.last()).copied().unwrap_or_default()
        }
    }
}

/// How a command, or a subcommand by both names, goes to several nodes, and what to expect of its
/// answer.
fn tips(name: &str) -> &'static [&'static str] {
    const VARIES: &str = "nondeterministic_output";
    const SHUFFLED: &str = "nondeterministic_output_order";
    const ALL_NODES: &str = "request_policy:all_nodes";
    const ALL_SHARDS: &str = "request_policy:all_shards";
    const BY_SLOT: &str = "request_policy:multi_shard";
    const ALL_SUCCEEDED: &str = "response_policy:all_succeeded";
    const SUM: &str = "response_policy:agg_sum";
    const LEAST: &str = "response_policy:agg_min";
    const SPECIAL: &str = "response_policy:special";
    match name {
        "mget" => &[BY_SLOT],
        "mset" => &[BY_SLOT, ALL_SUCCEEDED],
        "del" | "unlink" | "exists" | "touch" => &[BY_SLOT, SUM],
        "dbsize" => &[ALL_SHARDS, SUM],
        "script|load" | "script|flush" => &[ALL_NODES, ALL_SUCCEEDED],
        "script|kill" => &[ALL_SHARDS, "response_policy:one_succeeded"],
        "script|exists" => &[ALL_SHARDS, "response_policy:agg_logical_and"],
        "flushall" | "flushdb" | "ping" => &[ALL_SHARDS, ALL_SUCCEEDED],
        "wait" | "waitaof" => &[ALL_SHARDS, LEAST],
        "keys" => &[ALL_SHARDS, SHUFFLED],
        "randomkey" => &[ALL_SHARDS, SPECIAL, VARIES],
        "scan" => &[VARIES, "request_policy:special", SPECIAL],
        "info" => &[VARIES, ALL_SHARDS, SPECIAL],
        "config|set" | "config|resetstat" | "slowlog|reset" | "client|setname"
        | "client|setinfo" => &[ALL_NODES, ALL_SUCCEEDED],
        "latency|reset" => &[ALL_NODES, SUM],
        "slowlog|get" => &[ALL_NODES, VARIES],
        "slowlog|len" => &[ALL_NODES, SUM, VARIES],
        "latency|latest" | "latency|history" | "latency|histogram" => &[VARIES, ALL_NODES, SPECIAL],
        "command" | "command|docs" | "command|info" | "command|list" | "module|list" | "hkeys"
        | "hvals" | "hgetall" | "smembers" | "sinter" | "sunion" | "sdiff" => &[SHUFFLED],
        "dump" | "ttl" | "pttl" | "httl" | "hpttl" | "hrandfield" | "hscan" | "client|list"
        | "client|info" | "time" | "spop" | "srandmember" | "sscan" | "zrandmember" | "zscan"
        | "xadd" | "xtrim" => &[VARIES],
        _ => match name.split_once('|') {
            Some(("cluster", "keyslot" | "countkeysinslot" | "myid")) => &[],
            Some(("cluster" | "object", _)) => &[VARIES],
            _ => &[],
        },
    }
}

/// Writes the tips for a command, then what it does to which keys.
pub(super) fn describe(spec: &Spec, name: &str, writer: &mut Writer<'_>) {
    let tips = tips(name);
    writer.set(tips.len());
    tips.iter().for_each(|tip| writer.bulk(tip.as_bytes()));
    let is_family = name == spec.name && !spec.subs.is_empty();
    if let Some(keys) = spec.movable_keys {
        return describe_movable(keys, uses(spec), writer);
    } else if spec.first_key == 0 || is_family {
        return writer.set(0);
    }
    let uses = uses(spec);
    writer.set(uses.len());
    for (place, flags) in uses.iter().enumerate() {
        // The last key from the first one on, or from the end.
        let last = match spec.last_key as i64 {
            _ if place + 1 < uses.len() => 0,
            last @ ..0 => last,
            last => last - (spec.first_key + place) as i64,
        };
        begin_key_spec(flags, writer);
        found_by(writer, "index", &[("index", (spec.first_key + place) as i64)]);
        let range = [("lastkey", last), ("keystep", spec.key_step as i64), ("limit", 0)];
        writer.bulk(b"find_keys");
        found_by(writer, "range", &range);
    }
}

/// Writes the key specifications of a command whose keys depend on its arguments.
fn describe_movable(keys: Keys, uses: &[&str], writer: &mut Writer<'_>) {
    let has_destination = matches!(keys, Keys::Counted { destination: true, .. });
    writer.set(1 + usize::from(has_destination));
    if has_destination {
        begin_key_spec(uses[0], writer);
        found_by(writer, "index", &[("index", 1)]);
        writer.bulk(b"find_keys");
        found_by(writer, "range", &[("lastkey", 0), ("keystep", 1), ("limit", 0)]);
    }
    begin_key_spec(uses[uses.len() - 1], writer);
    if let Keys::Counted { count_at, .. } = keys {
        found_by(writer, "index", &[("index", count_at as i64)]);
        writer.bulk(b"find_keys");
        found_by(writer, "keynum", &[("keynumidx", 0), ("firstkey", 1), ("keystep", 1)]);
    } else {
        begin_search_spec(writer, "keyword", 2);
        ["keyword", "STREAMS", "startfrom"].iter().for_each(|word| writer.bulk(word.as_bytes()));
        writer.integer(1);
        writer.bulk(b"find_keys");
        found_by(writer, "range", &[("lastkey", -1), ("keystep", 1), ("limit", 2)]);
    }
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
