//! The sections of the report and the commands that produce them.

use crate::report::Verdict;

/// One section of the report, and the suites that produce it.
pub(super) struct Plan {
    pub(super) title: &'static str,
    pub(super) intro: &'static str,
    quick: &'static [&'static str],
    thorough: &'static [&'static str],
    /// The name, target and test command of each goal that a test covers.
    tested_goals: &'static [(&'static str, &'static str, &'static str)],
}

impl Plan {
    /// The command lines of its suites.
    pub(super) fn commands(&self, quick: bool) -> &'static [&'static str] {
        if quick { self.quick } else { self.thorough }
    }

    /// Returns the goals that tests cover.
    pub(super) fn tested_goals(&self) -> impl Iterator<Item = Verdict> {
        self.tested_goals.iter().map(|(what, asked, test)| Verdict::tested(what, asked, test))
    }
}

pub(super) const PARTS: [Plan; 12] = [
    Plan {
        title: "Hardware limits",
        intro: "Upper bounds for any system on this machine: durable writes with direct I/O, \
                loopback round trips between two threads, and checksums.",
        quick: &["limits --seconds 1"],
        thorough: &["limits --seconds 3"],
        tested_goals: &[],
    },
    Plan {
        title: "Consensus core",
        intro: "Three replicas in one thread, without disk or network. Measures 128-byte commands \
                from proposal to commit on all replicas, and the cost of idle groups.",
        quick: &["core --quick"],
        thorough: &["core --instructions"],
        tested_goals: &[],
    },
    Plan {
        title: "Write-ahead log",
        intro: "Durable appends to 1,000 groups with a fixed number in flight, then recovery. The \
                disk baseline writes the same blocks as FlareDB, without a log. FlareDB verifies \
                every byte during recovery.",
        quick: &[
            "wal --quick --rounds 2 --payload 128,4096 --outstanding 1,16,1024 \
                 --only FlareDB,raft-engine,okaywal,disk",
            "wal --quick --stall --only FlareDB,raft-engine,okaywal,disk",
            "wal --quick --recovery --payload 1024",
        ],
        thorough: &["wal --all"],
        tested_goals: &[
            (
                "disk space with one live entry per segment",
                "≤ 1.4 × live data + 4 segments",
                "cargo test -p wal --test integration budget::",
            ),
            (
                "crash states with data loss, or false or missed corruption",
                "0 in 100,000",
                "cargo test -p wal --test integration crash::",
            ),
        ],
    },
    Plan {
        title: "Engine as a library",
        intro: "One node without replication. Each shard keeps 1,024 small commands in flight on \
                its own core. Writes are durable before the reply, and reads are linearizable.",
        quick: &["shards --seconds 1 --rounds 2"],
        thorough: &["shards --seconds 3 --rounds 5"],
        tested_goals: &[],
    },
    Plan {
        title: "Cluster throughput",
        intro: "SET and GET of 128 bytes, with the servers and the load generator on this machine. \
                FlareDB, ChainFire and etcd run three nodes and reply once a write is durable on \
                two. Redis is one unreplicated server with appendfsync always.",
        quick: &[
            "cluster --clients 1,256 --pipeline 1 --seconds 2 --rounds 2",
            "cluster --clients 50 --pipeline 16 --seconds 2 --rounds 2",
            "cluster --op get --clients 50 --pipeline 1,16 --keys 10000 --seconds 2 --rounds 2",
            "cluster --target chainfire,etcd --clients 1,64 --pipeline 1 --seconds 2 --rounds 2",
        ],
        thorough: &[
            "cluster --clients 1,50,256 --pipeline 1 --seconds 5 --rounds 5",
            "cluster --clients 50 --pipeline 16 --seconds 5 --rounds 5",
            "cluster --op get --clients 50 --pipeline 1,16 --seconds 5 --rounds 5",
            "cluster --target chainfire,etcd --clients 1,64,256 --pipeline 1 --seconds 5 \
                 --rounds 5",
            "cluster --op ycsb-a,ycsb-b,ycsb-c,ycsb-d,ycsb-f --pipeline 1 --seconds 5 --rounds 3",
        ],
        tested_goals: &[(
            "WAL flushes per shard",
            "one per loop iteration, for any number of groups",
            "cargo test -p engine",
        )],
    },
    Plan {
        title: "Active groups and data size",
        intro: "Writes to three replicas with 800 in flight, through the server and through the \
                library API, as the number of groups, the data and the values grow.",
        quick: &["scale --part groups --groups 6,3000 --access uniform --seconds 1 --rounds 1"],
        thorough: &["scale --seconds 5 --rounds 3"],
        tested_goals: &[],
    },
    Plan {
        title: "Latency at a fixed rate",
        intro: "256 clients send at a fixed rate. Latency counts from each operation's scheduled \
                time, so a stall counts against every operation it delays. A curve rises sharply \
                where the system saturates.",
        quick: &[
            "cluster --clients 256 --pipeline 1 --rate 2000,5000,10000,20000,40000 --seconds 2 \
                  --rounds 1",
        ],
        thorough: &["cluster --clients 256 --pipeline 1 --seconds 5 --rounds 3 \
                     --rate 1000,2000,5000,10000,15000,20000,30000,40000,60000"],
        tested_goals: &[],
    },
    Plan {
        title: "Idle groups and failover",
        intro: "Three processes each lead a third of the groups. Measures their cost while idle, \
                then the time to re-elect leaders after the node with the most leaders is killed.",
        quick: &["idle --groups 100000 --seconds 5", "failover --groups 15000 --rounds 1"],
        thorough: &["idle --groups 1000,10000,100000", "failover --groups 15000 --rounds 3"],
        tested_goals: &[],
    },
    Plan {
        title: "Node kill and pause",
        intro: "Latency of 1,000 writes per second, from each write's scheduled time, while the \
                node with the most leaders is killed or paused and after it returns.",
        quick: &["faults"],
        thorough: &["faults"],
        tested_goals: &[],
    },
    Plan {
        title: "Catch-up after downtime",
        intro: "A node restarts after missing many writes and catches up from log entries or \
                snapshots. Measures the effect on clients of other groups.",
        quick: &["catchup --mib 256 --seconds 4"],
        thorough: &["catchup --mib 1024 --seconds 10"],
        tested_goals: &[],
    },
    Plan {
        title: "Splitting a group",
        intro: "Half of a loaded group's slots move to a new group, while 1,000 writes per second \
                go to each half. FlareDB commits every write and the copy on two of three \
                replicas. Valkey, if installed, runs an atomic slot migration between two \
                primaries with appendfsync always, each with two asynchronous replicas.",
        quick: &["reshard --bytes 128MiB --seconds 3"],
        thorough: &["reshard --bytes 1GiB --seconds 10 --rounds 3"],
        tested_goals: &[],
    },
    Plan {
        title: "Transactions, forwarding and cuts",
        intro: "Atomic operations on two keys in different groups, against etcd's Txn and one \
                Redis with appendfsync always. Single-key commands through the standalone port of \
                a node that must forward them. Write latency while consistent cuts are taken.",
        quick: &["txn --part transactions,forwarding,cuts --rounds 1"],
        thorough: &["txn --part transactions,forwarding,cuts --seconds 3 --rounds 5"],
        tested_goals: &[],
    },
];
