//! How `flaredb import` replays a command of the source's replication stream.

/// How a command is translated for the target.
///
/// Expiry times must be postponed, so a command that takes one cannot use `Replay`. A unit of time
/// is named like the option of SET: `ex`, `px`, `exat` or `pxat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ImportRule {
    /// A write runs unchanged. Any other command is reported as unsupported.
    Replay,
    /// Like `Replay`. The source also sends it for expired data, so it implies no client's write.
    Delete,
    /// It has no effect on the data.
    Ignore,
    /// Like `Ignore`, but the subcommand FLUSHSLOT counts as skipped.
    Cluster,
    /// It selects the database of the following commands.
    Select,
    /// It starts a transaction.
    Multi,
    /// It ends a transaction.
    Exec,
    FlushAll,
    FlushDatabase,
    /// It becomes RENAME of the stored key, or DEL if the key leaves the imported database.
    Move,
    /// It becomes COPY with REPLACE between the stored keys.
    Copy,
    /// It has options like those of SET from word `from` on. Each of its `FIELDS` takes
    /// `field_words` words.
    Options {
        from: usize,
        field_words: usize,
    },
    /// It takes a key, a time in this unit and a value, and becomes SET.
    SetWithExpiry(&'static str),
    /// It takes counted pairs and options, and becomes a SET for each pair.
    SetEach,
    /// It takes a key and a time in this unit, and becomes PEXPIREAT.
    Expire(&'static str),
    /// It takes a key, a time in this unit and fields, and becomes HPEXPIREAT.
    ExpireFields(&'static str),
    /// It pops from a list, and becomes LTRIM, so that its reply cannot exceed a limit.
    ListPop {
        is_front: bool,
    },
    /// It pops from a sorted set, and becomes ZREMRANGEBYRANK for the same reason.
    SortedSetPop {
        is_front: bool,
    },
    /// It trims a stream, and runs without its `LIMIT`.
    Trim,
    /// It becomes the commands that create the value of its payload.
    Restore,
}
