//! The options that `bench catchup` and `bench reshard` share.

use std::time::Duration;

use clap::Args;

use crate::error::BenchError;
use crate::network::{Link, parse_mbit, parse_millis};
use crate::probe::Probe;
use crate::report::distinct;

/// Options of the network between the nodes, and of `--transfers`.
#[derive(Debug, Args)]
pub(crate) struct TransferArgs {
    /// Round-trip time between nodes, in milliseconds; with --transfers, a comma-separated list.
    #[arg(long, default_value = "0", value_delimiter = ',', value_parser = parse_millis)]
    rtt: Vec<Duration>,
    /// Bandwidth between nodes in each direction, in Mbit/s [default: no limit].
    #[arg(long, value_parser = parse_mbit)]
    bandwidth: Option<f64>,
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

    /// Returns the link of a run without `--transfers`, or `None` if the nodes connect directly.
    pub(crate) fn single_link(&self, probe_rate: u64) -> Result<Option<Link>, BenchError> {
        let [rtt] = self.rtt[..] else {
            return Err(BenchError::Usage("--rtt takes a list only with --transfers".to_owned()));
        };
        let (link, rate_max) = (Link::new(rtt, self.bandwidth), Probe::rate_max(rtt));
        if probe_rate >= rate_max {
            return Err(BenchError::Usage(format!(
                "at {link}, the probe sends fewer than {rate_max} writes per second; lower --rate"
            )));
        }
        Ok(link.if_limited())
    }

    pub(super) fn links(&self) -> Vec<Link> {
        distinct(self.rtt.iter().map(|&rtt| Link::new(rtt, self.bandwidth)))
    }

    pub(super) fn bandwidth(&self) -> Option<f64> {
        self.bandwidth
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.loaded
    }

    pub(super) fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::parse_args;

    #[test]
    fn a_run_without_transfers_takes_one_link_that_the_probe_can_sustain() {
        let link = |line: &str| parse_args::<TransferArgs>(line).single_link(500);
        assert_eq!(link("").unwrap(), None);
        let limited = link("--rtt 10 --bandwidth 100").unwrap().unwrap();
        assert_eq!(limited.to_string(), "RTT 10 ms, 100 Mbit/s");
        assert!(link("--rtt 1,10").is_err());
        assert!(link("--rtt 50").is_err());
    }
}
