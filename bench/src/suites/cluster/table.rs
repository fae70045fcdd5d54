//! The result table of `bench cluster`.

use super::Run;
use super::figures::shapes;
use crate::limits::DiskRate;
use crate::peers::Peer;
use crate::report::median;

/// Prints a row per load and peer.
pub(super) fn print(runs: &[Run], disk: &[DiskRate]) {
    println!();
    println!(
        "{:<34} {:<28} {:>10} {:>19} {:>9} {:>9} {:>7} {:>10} {:>7} {:>6} {:>6} {:>8}",
        "load",
        "system",
        "ops/s",
        "min..max",
        "p50 ms",
        "p99 ms",
        "cores",
        "ops/cpu-s",
        "client",
        "other",
        "stolen",
        "x disk"
    );
    let durable = median(disk.iter().map(|d| d.per_second));
    let rows = shapes(runs).into_iter().flat_map(|shape| Peer::ALL.map(|peer| (shape, peer)));
    for (shape, peer) in rows {
        if !runs.iter().any(|r| r.peer == peer && r.shape == shape) {
            continue;
        }
        let of = |f: fn(&Run) -> f64| {
            let same = runs.iter().filter(|r| r.peer == peer && r.shape == shape);
            same.map(f).collect::<Vec<f64>>()
        };
        let rate = of(|r| r.per_second);
        let (low, high) = rate.iter().fold((f64::MAX, 0f64), |(l, h), &r| (l.min(r), h.max(r)));
        print!("{:<34} {:<28} ", shape.to_string(), peer.title());
        print!("{:>10.0} ", median(rate.iter().copied()));
        print!("{:>19} ", format!("{low:.0}..{high:.0}"));
        print!("{:>9.3} ", median(of(|r| r.p50_millis)));
        print!("{:>9.3} ", median(of(|r| r.p99_millis)));
        print!("{:>7.2} ", median(of(|r| r.server_cores)));
        print!("{:>10.0} ", median(of(|r| r.per_cpu_second)));
        print!("{:>7.2} ", median(of(|r| r.client_cores)));
        print!("{:>6.2} ", median(of(|r| r.other_cores)));
        print!("{:>6.2} ", median(of(|r| r.stolen_cores)));
        let of_disk = median(rate.iter().copied()) / durable.max(1.0);
        println!("{of_disk:>8.2}");
    }
    println!();
    println!("Values are medians of the rounds. cores, client, other, stolen: cores used by the");
    println!("servers, the load generator, other processes and the hypervisor.");
    println!(
        "x disk: ops/s divided by the disk's rate of serial durable 4 KiB writes ({durable:.0}/s)"
    );
}
