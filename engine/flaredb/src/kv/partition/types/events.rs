//! The keyspace events of a command that is logged as its arguments.

/// Which events a write causes if it succeeds and changes a key.
///
/// Their class follows from the command's family. Every write also causes `new` for a key that it
/// creates, and `del` for a key that it empties.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) enum EventRule {
    None,
    /// This event for the first key that changed. For strings, that must be the first key.
    Changed(&'static str),
    /// Like `Changed`, but also if the collection exists and is unchanged.
    Always(&'static str),
    /// Like `Changed`, but only `del` if an empty result deletes the destination.
    Stored(&'static str),
    /// For each key `expire`, if the command sets an expiry, and then `set`.
    SetEach,
    /// `lpop` or `rpop`, depending on the word after the keys.
    PopNamedEnd,
    /// `zpopmin` or `zpopmax`, depending on the word after the keys.
    PopMinOrMax,
    /// A push to the second key and a pop from the first, at the ends that the arguments name.
    MoveNamedEnd,
    /// `lpush` for the second key and `rpop` for the first.
    MoveLast,
    /// `srem` for the first key, and `sadd` if the second changed.
    MoveMember,
    /// `zadd`, or `zincr` if the reply is a score.
    AddScored,
    /// `xadd`, and `xtrim` if the stream has not grown.
    AddEntry,
    /// This event if the stream has lost entries.
    RemoveEntries(&'static str),
    /// `xgroup-createconsumer` for each stream that has gained a consumer. The group is the value
    /// of the `GROUP` option, or else the word after the key.
    CreateConsumer,
    /// The event of a subcommand of XGROUP.
    ManageGroup,
}
