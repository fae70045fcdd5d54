//! `bench reshard`: write latency and copy rate while half of a group's slots move.

mod flaredb;
mod measure;
mod report;
mod valkey;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::transfers::{self, Scenario, Transfer, TransferArgs};
use crate::error::BenchError;
use crate::load::SLOTS;
use crate::peers::{Cluster, NodesArgs, Peer, Setup};
use crate::process::on_path;
use crate::report::Report;
use crate::rounds::schedule;

use flaredb::Flaredb;
use measure::measure;
use valkey::Valkey;

const EXAMPLES: &str = "Examples:
  bench reshard --dir /var/lib/flaredb
  bench reshard --bytes 64MiB --seconds 3 --valkey /opt/valkey/bin/valkey-server
  bench reshard --transfers --mib 1024 --rtt 1,10,50";

/// The slots that stay and those that move, both ends included.
const STAYING: (usize, usize) = (0, SLOTS / 2 - 1);
const MOVING: (usize, usize) = (SLOTS / 2, SLOTS - 1);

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
    /// Value size of that data (20000 by default with --transfers).
    #[arg(long, default_value = "1KiB", value_parser = size)]
    #[arg(default_value_if("transfers", "true", transfers::VALUE_BYTES))]
    value_bytes: u64,
    /// Rate of 128-byte SETs to each half of the slots, per second.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
    /// Duration of the warm-up and of the phases before and after the split, in seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of rounds; each starts new clusters, except with --transfers.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    #[command(flatten)]
    transfer: TransferArgs,
    #[command(flatten)]
    nodes: NodesArgs,
    /// Path of valkey-server, version 9 or later [default: on PATH, or else skipped].
    #[arg(long, conflicts_with = "transfers")]
    valkey: Option<PathBuf>,
    /// Asynchronous replicas of each Valkey primary.
    #[arg(long, default_value_t = 2)]
    valkey_replicas: usize,
}

/// Parses a positive size such as `4096` or `64MiB`.
fn size(text: &str) -> Result<u64, String> {
    let units = [("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("", 1)];
    let parse = |(unit, factor)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(factor);
    let bytes = units.into_iter().find_map(parse).filter(|bytes| *bytes > 0);
    bytes.ok_or_else(|| "expected a positive size, such as 4096, 64MiB or 1GiB".to_owned())
}

pub(crate) fn run(args: &ReshardArgs) -> Result<Report, BenchError> {
    if args.transfer.is_enabled() {
        let scenario = Scenario {
            transfers: &[Transfer::Split],
            has_disk_repair: false,
            nodes: &args.nodes,
            bytes: args.mib.map_or(args.bytes, |mib| mib << 20),
            value_bytes: args.value_bytes,
            rounds: args.rounds,
            probe_rate: args.rate,
            baseline: Duration::from_secs(args.seconds),
        };
        return transfers::run(&args.transfer, &scenario);
    }
    let link = args.transfer.single_link(args.rate)?;
    let valkey = match link {
        Some(_) => Err("--rtt and --bandwidth do not apply to a Valkey cluster".to_owned()),
        None => valkey::check(args.valkey.clone().or_else(|| on_path("valkey-server"))),
    };
    let valkey = match valkey {
        Ok(program) => Some(program),
        Err(reason) if args.valkey.is_some() => return Err(BenchError::Usage(reason)),
        Err(reason) => {
            println!("Valkey is skipped: {reason}");
            None
        }
    };
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for (_, &peer) in schedule(&[Peer::Flaredb, Peer::ValkeyCluster], args.rounds as usize) {
        let setup = Setup { link, ..args.nodes.setup(peer, 1) };
        if peer == Peer::Flaredb {
            ours.push(measure(&mut Flaredb::new(Cluster::start(setup)?)?, args)?);
        } else if let Some(program) = &valkey {
            theirs.push(measure(&mut Valkey::start(program, setup, args.valkey_replicas)?, args)?);
        }
    }
    Ok(report::build(&ours, &theirs))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::parse_args;

    #[test]
    fn transfers_have_their_own_default_value_size() {
        let lines = ["", "--transfers", "--transfers --value-bytes 7"];
        assert_eq!(
            lines.map(|line| parse_args::<ReshardArgs>(line).value_bytes),
            [1024, 20_000, 7]
        );
    }

    #[test]
    fn sizes_take_binary_units() {
        assert_eq!(["7", "2KiB", "1GiB"].map(size), [Ok(7), Ok(2048), Ok(1 << 30)]);
        for bad in ["", "0", "MiB", "1GB", "-1", "99999999999999GiB"] {
            assert!(size(bad).is_err(), "{bad}");
        }
    }
}
