//! Counts that show which handoff paths a run exercised.

use crate::counts::counts;

counts! {
    /// How often each resharding path was taken. Displays as one line per area.
    ReshardCounts
    "operator" {
        Splits "splits",
        Merges "merges",
        Moves "moves",
        MovesBack "moves back",
        Cancels "cancels",
        AdminCommands "accepted over RESP",
    }
    "steps" {
        Start "start",
        Offer "offer",
        Batch "batch",
        Ack "ack",
        CatchUp "catch-up",
        Throttle "throttle",
        Release "release",
        Owned "owned",
        Sweep "sweep",
        Cancel "cancel",
        Discard "discard",
        Retire "retire",
    }
    "crashes at" {
        AtStart "start",
        AtOffer "offer",
        AtBatch "batch",
        AtAck "ack",
        AtCatchUp "catch-up",
        AtThrottle "throttle",
        AtRelease "release",
        AtOwned "owned",
        AtSweep "sweep",
        AtCancel "cancel",
        AtDiscard "discard",
        AtRetire "retire",
    }
    "handoffs" {
        KeysCompared "keys compared",
        Restores "snapshots restored during one",
    }
    "staging" {
        Parts "incomplete parts",
        AtPart "crashes at one",
        PartRestores "snapshots restored with parts",
        Pauses "pauses within an entry",
    }
    "clients" {
        Moved "moved",
        Refused "refused",
        Overtaken "overtaken",
        Uncertain "uncertain",
        Forwarded "forwarded",
        ReadOnly "readonly",
        OnceResolved "once resolved",
        OnceReplayed "once replayed",
        WatchedCommits "watched commits",
        WatchedAborts "watched aborts",
    }
    "cuts" {
        Cuts "taken",
        FailedCuts "failed attempts",
    }
    "autopilot" {
        NodesReplaced "nodes replaced",
        DeadNodeMoves "moves off dead nodes",
        Rebuilds "rebuilds",
        Cleanups "cleanups",
        ZoneMoves "moves for zones",
        BalanceMoves "moves for balance",
        Redirects "redirected moves",
        AutoSplits "splits",
        FailedSplits "failed splits",
        AutoMerges "merges",
    }
    "keyspace" {
        Scans "scans",
        ScansAcrossRelease "across a release",
        FailedScans "failed scans",
        Flushes "flushes",
    }
}
