//! What to use in place of the Redis commands that FlareDB does not have.

/// Command names, and the advice that follows the "unknown command" error.
const ADVICE: &[(&str, &str)] = &[
    ("save bgsave", "writes are durable; for a backup, run `flaredb backup` or set backup_dir"),
    ("lastsave", "see rdb_last_save_time in INFO persistence"),
    ("bgrewriteaof", "the WAL is compacted automatically"),
    ("sync psync replconf", "to copy the data out, run `flaredb backup`"),
    ("replicaof slaveof", "use `flaredb import` to follow Redis, or `flaredb admin node add`"),
    ("failover", "to move a leader, run `flaredb admin group transfer`"),
    ("migrate", "use `flaredb admin` to move slots, or DUMP and RESTORE to copy a key"),
    ("sentinel", "failover is built in; use a cluster client or the standalone port"),
    ("swapdb", "databases cannot be swapped; use MOVE or RENAME"),
    ("shutdown", "send SIGTERM to the node"),
    ("function fcall fcall_ro", "functions are not supported; use EVAL"),
];

/// Returns the advice for a command that is not in the table, if there is any.
pub(super) fn advice(name: &[u8]) -> Option<&'static str> {
    let is_listed = |names: &str| names.split(' ').any(|n| name.eq_ignore_ascii_case(n.as_bytes()));
    ADVICE.iter().find(|(names, _)| is_listed(names)).map(|(_, advice)| *advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_absent_commands_have_advice() {
        for name in ADVICE.iter().flat_map(|(names, _)| names.split(' ')) {
            assert!(crate::command::lookup::find(name.as_bytes()).is_none(), "{name}");
        }
    }
}
