//! The options that `bench catchup` and `bench reshard` share.

use std::time::Duration;

use clap::Args;
use flaredb_settings::values::parse_duration;

use crate::network::Link;
use crate::report::distinct;

/// The options of `--transfers`.
#[derive(Debug, Args)]
pub(crate) struct TransferArgs {
    /// Round-trip times between nodes, comma-separated, such as 1ms,10ms.
    #[arg(long, default_value = "0", value_delimiter = ',', value_parser = parse_duration)]
    #[arg(requires = "transfers")]
    rtt: Vec<Duration>,
    /// Measure transfer rates against the full synchronisation of a Redis replica.
    #[arg(long)]
    transfers: bool,
    /// Load other groups to half of their capacity, and measure their p99 during each transfer.
    #[arg(long, requires = "transfers")]
    loaded: bool,
    /// Time limit of each step of --transfers, in seconds.
    #[arg(long, default_value_t = 900, requires = "transfers")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=86_400))]
    timeout: u64,
}

impl TransferArgs {
    pub(crate) fn is_enabled(&self) -> bool {
        self.transfers
    }

    pub(super) fn links(&self) -> Vec<Link> {
        distinct(self.rtt.iter().map(|&rtt| Link::new(rtt)))
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.loaded
    }

    pub(super) fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }
}
