//! Tests of the `bench` program.

use std::env;
use std::process::Command;

/// A wrong reply, or a measurement without operations, would fail the program.
#[test]
fn ycsb_gets_right_replies_to_reads_writes_and_scans() {
    let dir = test_support::temp_dir();
    let line = "ycsb --system ranges,http,unreplicated,bare --workload a,e,bulk --size cached \
                --mib 5 --clients 24 --threads 2 --millis 600 --rounds 1 --quiet 0 --dir";
    let mut bench = Command::new(env!("CARGO_BIN_EXE_bench"));
    let output = test_support::process::run(bench.args(line.split(' ')).arg(dir.path()));
    assert_eq!(output.matches("≥ 0.6 × bare database").count(), 2, "{output}");
}

/// A wrong total of the balances would fail the program.
#[test]
fn ycsb_transactions_keep_the_total_of_the_balances() {
    let dir = test_support::temp_dir();
    let line = "ycsb --system ranges,remote --workload transfer-uniform,read-modify-write \
                --accounts 64 --ranges 2 --clients 8 --remote-clients 2 --millis 400 --rounds 1 \
                --quiet 0 --dir";
    let mut bench = Command::new(env!("CARGO_BIN_EXE_bench"));
    let output = test_support::process::run(bench.args(line.split(' ')).arg(dir.path()));
    assert_eq!(output.matches("attempts per commit").count(), 8, "{output}");
}

#[test]
fn ycsb_gets_right_replies_and_totals_from_postgresql() {
    let Some(_) = test_support::find("postgres") else { return };
    let line = "ycsb --system postgres --workload a,e,transfer-uniform --size cached --mib 5 \
                --accounts 64 --clients 4 --millis 600 --rounds 1 --quiet 0 --dir";
    let mut bench = Command::new(env!("CARGO_BIN_EXE_bench"));
    // Root runs PostgreSQL as a user who may not reach the build directory.
    let output = test_support::process::run(bench.args(line.split(' ')).arg(env::temp_dir()));
    assert_eq!(output.matches("attempts per commit").count(), 2, "{output}");
}

#[cfg(feature = "rocksdb")]
#[test]
fn ycsb_compares_the_default_database_with_rocksdb() {
    let dir = test_support::temp_dir();
    let line = "ycsb --system ranges,rocksdb --workload a,e --size 5x --mib 5 --clients 24 \
                --millis 600 --rounds 1 --quiet 0 --dir";
    let mut bench = Command::new(env!("CARGO_BIN_EXE_bench"));
    let output = test_support::process::run(bench.args(line.split(' ')).arg(dir.path()));
    assert!(output.contains("ranges on RocksDB: loaded"), "{output}");
}
