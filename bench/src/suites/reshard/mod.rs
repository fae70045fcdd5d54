//! `bench reshard`: write latency and copy rate while half of a group's slots move.

mod flaredb;
mod measure;
mod report;
mod valkey;

use std::time::Duration;

use clap::Args;
use server_common::values::parse_size;

use super::transfers::{self, Scenario, Transfer, TransferArgs};
use crate::error::BenchError;
use crate::load::SLOTS;
use crate::peers::{Cluster, Peer, ServerArgs};
use crate::report::Report;
use crate::rounds::schedule;

use flaredb::Flaredb;
use measure::measure;
use valkey::Valkey;

const EXAMPLES: &str = "Examples:
  bench reshard --dir /var/lib/flaredb
  bench reshard --bytes 64MiB --seconds 3
  bench reshard --transfers --mib 1024 --rtt 1ms,10ms,50ms";

/// The slots that stay and those that move, both ends included.
const STAYING: (usize, usize) = (0, SLOTS / 2 - 1);
const MOVING: (usize, usize) = (SLOTS / 2, SLOTS - 1);
/// The size of each value that is loaded before the split.
const VALUE_BYTES: u64 = 1024;
/// The rate of 128-byte SETs to each half of the slots, per second.
const PROBE_RATE: u64 = 1000;

/// Arguments of `bench reshard`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ReshardArgs {
    /// Data to load into the group before it splits, in bytes, KiB, MiB or GiB.
    #[arg(long, default_value = "1GiB", value_parser = size)]
    bytes: u64,
    /// Data to load into the two groups of --transfers, in MiB [default: the value of --bytes].
    #[arg(long, requires = "transfers", conflicts_with = "bytes")]
    mib: Option<u64>,
    /// Duration of the warm-up and of the phases before and after the split, in seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of rounds; each starts new clusters, except with --transfers.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    #[command(flatten)]
    transfer: TransferArgs,
    #[command(flatten)]
    server: ServerArgs,
}

/// Parses a positive size such as `4096` or `64MiB`.
fn size(text: &str) -> Result<u64, &'static str> {
    let bytes = parse_size(text)?;
    if bytes > 0 { Ok(bytes) } else { Err("expected a positive size") }
}

pub(crate) fn run(args: &ReshardArgs) -> Result<Report, BenchError> {
    if args.transfer.is_enabled() {
        let scenario = Scenario {
            transfers: &[Transfer::Split],
            has_disk_repair: false,
            server: &args.server,
            bytes: args.mib.map_or(args.bytes, |mib| mib << 20),
            rounds: args.rounds,
            probe_rate: PROBE_RATE,
            baseline: Duration::from_secs(args.seconds),
        };
        return transfers::run(&args.transfer, &scenario);
    }
    let valkey = valkey::find().inspect_err(|reason| println!("Valkey is skipped: {reason}")).ok();
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for (_, &peer) in schedule(&[Peer::Flaredb, Peer::ValkeyCluster], args.rounds as usize) {
        let setup = args.server.processes(peer, 1);
        if peer == Peer::Flaredb {
            ours.push(measure(&mut Flaredb::new(Cluster::start(setup)?)?, args)?);
        } else if let Some(program) = &valkey {
            theirs.push(measure(&mut Valkey::start(program, setup)?, args)?);
        }
    }
    Ok(report::build(&ours, &theirs))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_take_binary_units() {
        assert_eq!(["7", "2KiB", "1GiB"].map(size), [Ok(7), Ok(2048), Ok(1 << 30)]);
        for bad in ["", "0", "MiB", "1XB", "-1", "99999999999999GiB"] {
            assert!(size(bad).is_err(), "{bad}");
        }
    }
}
