//! Tests of the `bench` program.

use std::process::Command;

/// A wrong reply, or a measurement without operations, would fail the program.
#[test]
fn ycsb_gets_right_replies_to_reads_writes_and_scans() {
    let dir = test_support::temp_dir();
    let line = "ycsb --system ranges,unreplicated,bare --workload a,e,bulk --size cached --mib 5 \
                --clients 24 --threads 2 --millis 600 --rounds 1 --quiet 0 --dir";
    let mut bench = Command::new(env!("CARGO_BIN_EXE_bench"));
    let output = test_support::process::run(bench.args(line.split(' ')).arg(dir.path()));
    assert_eq!(output.matches("≥ 0.6 × bare database").count(), 2, "{output}");
}

/// A wrong total of the balances would fail the program.
#[test]
fn ycsb_transactions_keep_the_total_of_the_balances() {
    let dir = test_support::temp_dir();
    let line = "ycsb --system ranges --workload transfer-zipfian,read-modify-write --accounts 64 \
                --ranges 2 --clients 8 --millis 400 --rounds 1 --quiet 0 --dir";
    let mut bench = Command::new(env!("CARGO_BIN_EXE_bench"));
    let output = test_support::process::run(bench.args(line.split(' ')).arg(dir.path()));
    assert_eq!(output.matches("attempts per commit").count(), 4, "{output}");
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
