//! The Redis commands that FlareDB does not have, and what to use in their place.

/// Command names, and the advice that follows the "unknown command" error.
const ADVICE: &[(&str, &str)] = &[
    ("save bgsave", "writes are durable; for a backup, run `flaredb backup` or set backup_dir"),
    ("lastsave", "see rdb_last_save_time in INFO persistence"),
    ("bgrewriteaof", "the WAL is compacted automatically"),
    ("sync psync replconf", "to copy the data out, run `flaredb backup`"),
    ("replicaof slaveof", "use `flaredb import` to follow Redis, or `flaredb admin node add`"),
    ("failover", "to move a leader, run `flaredb admin group transfer`"),
    ("migrate", "use `flaredb admin` to move slots, or DUMP and RESTORE to copy a key"),
    ("swapdb", "databases cannot be swapped; use MOVE or RENAME"),
    ("shutdown", "send SIGTERM to the node"),
    ("function fcall fcall_ro", "functions are not supported; use EVAL"),
];

/// The absent commands of Redis 6 to 8.8 that have no advice.
const OTHERS: &str = "\
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget \
    armset arnext arop arring arscan arseek arset debug digest host: increx lolwut \
    pfselftest post restore-asking stralgo trimslots vadd vcard vdim vemb vgetattr vinfo \
    vismember vlinks vrandmember vrange vrem vsetattr vsim xcfgset xidmprecord xnack";

/// Commands, and their absent subcommands.
const SUBCOMMANDS: &[(&str, &str)] = &[
    ("client", "caching getredir pause tracking trackinginfo unpause"),
    (
        "cluster",
        "addslots addslotsrange bumpepoch count-failure-reports delslots delslotsrange failover \
         flushslots forget meet migration replicas replicate reset saveconfig set-config-epoch \
         setslot slaves slot-stats syncslots",
    ),
    ("config", "rewrite"),
    ("latency", "doctor graph"),
    ("memory", "doctor malloc-stats purge stats"),
    ("module", "load loadex unload"),
    ("script", "debug"),
];

/// The ACL categories of absent commands, including those of the modules that come with Redis 8.
const CATEGORIES: &str = "@array @bloom @cms @cuckoo @json @search @tdigest @timeseries @topk";

/// Whether `name` is one of the space-separated `names`, ignoring case.
pub(super) fn is_listed(name: &[u8], names: &str) -> bool {
    names.split(' ').any(|listed| name.eq_ignore_ascii_case(listed.as_bytes()))
}

/// Whether an ACL rule, without its sign, names an absent command, subcommand or category.
pub(super) fn is_redis_name(name: &[u8]) -> bool {
    let is_absent = |command: &[u8]| {
        // The commands of modules have a prefix, as in `json.get`.
        let prefix = command.iter().position(|byte| *byte == b'.').map(|dot| &command[..dot]);
        prefix.is_some_and(|it| !it.starts_with(b"@") && !is_listed(it, "flare"))
            || advice(command).is_some()
            || is_listed(command, OTHERS)
    };
    match Vec::from_iter(name.split(|byte| *byte == b'|'))[..] {
        [command] => is_absent(command) || is_listed(command, CATEGORIES),
        [command, sub] => {
            is_absent(command)
                || SUBCOMMANDS
                    .iter()
                    .any(|(own, subs)| is_listed(command, own) && is_listed(sub, subs))
        }
        _ => false,
    }
}

/// Returns the advice for a command that is not in the table, if there is any.
pub(super) fn advice(name: &[u8]) -> Option<&'static str> {
    ADVICE.iter().find(|(names, _)| is_listed(name, names)).map(|(_, advice)| *advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_absent_commands_are_listed() {
        for spec in crate::command::SPECS.iter() {
            for name in spec.rows().map(|sub| spec.full_name(sub)) {
                assert!(!is_redis_name(name.as_bytes()), "{name}");
            }
        }
    }
}
