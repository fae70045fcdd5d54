//! The result table of `bench wal --recovery`.

use super::{Reopened, figures, middle, ratio};
use crate::logs::{self, DISK, OURS};
use crate::report::median;

/// Prints the heading.
pub(super) fn print_head() {
    println!(
        "{:>5}  {:<12} {:>7} {:>13} {:>7} {:>7} {:>8} {:>8} {:>9} {:>9} {:>10} {:>7}",
        "bytes",
        "system",
        "cold s",
        "min..max",
        "cpu s",
        "warm s",
        "cold MiB",
        "warm MiB",
        "B/entry",
        "first/s",
        "random/s",
        "ratio"
    );
}

/// Prints a row for each log.
pub(super) fn print_payload(found: &[Reopened]) {
    let Some(payload) = found.first().map(|r| r.payload) else {
        return;
    };
    let measured = |name: &&str| found.iter().any(|r| r.system == *name);
    let names = logs::systems().into_iter().map(|system| system.name);
    for (nth, system) in names.filter(|name| measured(name)).enumerate() {
        if nth == 0 {
            print!("{payload:>5}  ");
        } else {
            print!("{:>5}  ", "");
        }
        print_row(found, payload, system);
    }
}

fn print_row(found: &[Reopened], payload: usize, system: &str) {
    let cold = figures(found, (system, payload, true), |r| r.look.seconds);
    let low = cold.iter().copied().fold(f64::INFINITY, f64::min);
    let high = cold.iter().copied().fold(0.0, f64::max);
    let of = |cold, figure| middle(found, (system, payload, cold), figure).unwrap_or_default();
    print!("{system:<12} {:>7.3} {:>13} ", median(cold), format!("{low:.2}..{high:.2}"));
    print!("{:>7.3} {:>7.3} ", of(true, |r| r.look.cpu_seconds), of(false, |r| r.look.seconds));
    let mib = |r: &Reopened| r.look.device_bytes as f64 / f64::from(1 << 20);
    print!("{:>8.0} {:>8.0} ", of(true, mib), of(false, mib));
    if system == DISK {
        print!("{:>9} {:>9} {:>10} ", "-", "-", "-");
    } else {
        print!("{:>9.1} ", of(true, Reopened::index_bytes));
        print!("{:>9.0} ", of(false, |r| r.look.compared_per_second));
        print!("{:>10.0} ", of(false, |r| r.look.reads_per_second));
    }
    let times = ratio(found, (system, OURS), (payload, true), |r| r.look.seconds);
    match times.filter(|_| system != OURS) {
        Some(times) => println!("{times:>7.2}"),
        None => println!("{:>7}", "-"),
    }
}

/// Prints what the figures mean.
pub(super) fn print_notes() {
    println!();
    println!("cold s, warm s: time to open the log with an empty and a warm page cache;");
    println!("  FlareDB bypasses the page cache and verifies every byte in both cases");
    println!("cpu s: CPU time of the cold open; MiB: data read from the device");
    println!("B/entry: memory per entry after opening");
    println!("first/s: entries read and verified in log order after a warm open");
    println!("random/s: entries then read in random order");
    println!("ratio: cold open time divided by FlareDB's");
    println!("{DISK}: sequential scan of FlareDB's segments, without verification");
}
