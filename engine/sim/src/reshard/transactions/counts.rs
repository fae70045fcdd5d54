//! Counts that show which transaction paths a run exercised.

use crate::counts::counts;

counts! {
    /// How often each transaction path was taken. Displays as one line per area.
    TransactionCounts
    "cross-slot" {
        Reads "reads",
        Writes "writes",
        WatchedCommits "watched commits",
        WatchedAborts "watched aborts",
        Standalone "on the standalone port",
        Pipelined "pipelined",
        Refused "refused",
        Uncertain "uncertain",
        OnceResolved "once resolved",
        OnceReplayed "once replayed",
    }
    "objects" {
        Lists "list",
        Bank "bank",
        Cells "cell",
        Race "race",
        Token "token",
        Expiring "expiry",
        Markers "keyspace requests",
    }
    "scripts" {
        ScriptsInSlot "in one slot",
        ScriptsAcrossSlots "across slots",
        ScriptsInMulti "in MULTI",
        ScriptsOnce "under FLARE.ONCE",
        ScriptsUndeclared "with undeclared keys",
    }
    "locks" {
        Begin "begin",
        Lock "lock",
        Block "block",
        Unlock "unlock",
        End "end",
        Restores "snapshots restored with locks",
    }
    "crashes at" {
        AtBegin "begin",
        AtLock "lock",
        AtBlock "block",
        AtUnlock "unlock",
        AtEnd "end",
    }
    "cut reads" {
        CutsRead "cuts",
        LockedInCut "locked keys",
        IncompleteCuts "cuts that lack slots",
    }
}
