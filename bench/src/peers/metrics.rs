//! Reads the Prometheus metrics of the servers.

use std::net::SocketAddr;
use std::time::Duration;

use server_common::http_client::HttpClient;

use super::Cluster;
use crate::error::{BenchError, Context};

const TIMEOUT: Duration = Duration::from_secs(10);

impl Cluster {
    /// Returns the `/metrics` page of a node.
    pub(crate) fn metrics(&self, node: usize) -> Result<String, BenchError> {
        let addresses = self.network.nodes()[node];
        let address = if self.peer().is_flaredb() { addresses.http } else { addresses.client };
        get(address, "/metrics")
    }

    /// Returns a metric by node and core.
    pub(crate) fn metric(&self, name: &str) -> Result<Vec<Vec<u64>>, BenchError> {
        (0..self.setup.nodes).map(|node| series(&self.metrics(node)?, name)).collect()
    }
}

/// Returns a page of an HTTP server.
pub(crate) fn get(address: SocketAddr, path: &str) -> Result<String, BenchError> {
    let page = HttpClient::connect(address, None, TIMEOUT, TIMEOUT).and_then(|mut client| {
        client.send("GET", path, None, "")?;
        client.into_body()
    });
    let page = page.context(format!("reading {path} at {address}"))?;
    Ok(String::from_utf8_lossy(&page).into_owned())
}

/// Returns the sum of all series of a metric.
pub(crate) fn total(page: &str, name: &str) -> Result<u64, BenchError> {
    Ok(series(page, name)?.iter().sum())
}

/// Returns the values of a metric, whose name may omit `flaredb_` and `_total`.
fn series(page: &str, name: &str) -> Result<Vec<u64>, BenchError> {
    fn short(name: &str) -> &str {
        name.trim_start_matches("flaredb_").trim_end_matches("_total")
    }
    let matches = |line: &&str| line.split(['{', ' ']).next().map(short) == Some(short(name));
    let value = |line: &str| line.rsplit(' ').next()?.parse().ok();
    let values: Option<Vec<u64>> = page.lines().filter(matches).map(value).collect();
    let missing = || BenchError::Usage(format!("/metrics has no integer metric `{name}`"));
    values.filter(|values| !values.is_empty()).ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_found_by_its_short_or_full_name() {
        let page = "# TYPE flaredb_requests_total counter\nflaredb_requests_total{core=\"0\"} 7\n\
                    flaredb_requests_total{core=\"1\"} 9\nflaredb_requests_refused_total 1\n";
        assert_eq!(series(page, "requests").unwrap(), [7, 9]);
        assert_eq!(series(page, "flaredb_requests_refused_total").unwrap(), [1]);
        assert!(series(page, "request").is_err());
    }

    #[test]
    fn series_are_summed_and_a_missing_metric_is_an_error() {
        let page = "# TYPE a counter\na{core=\"0\"} 2\na{core=\"1\"} 3\nab{core=\"0\"} 9\n";
        assert_eq!(total(page, "a").unwrap(), 5);
        assert!(total(page, "b").is_err());
    }
}
