//! The alert rules and the dashboard, when one Prometheus watches several clusters.

use std::fs;
use std::process::Command;

use test_support::temp_dir;

use crate::support::tools::{find, flaredb, try_run};

#[test]
fn alerts_fire_for_each_cluster() {
    let Some(promtool) = find("promtool") else { return };
    let dir = temp_dir();
    fs::write(dir.path().join("alerts.yml"), flaredb(&["generate", "alerts"]).unwrap()).unwrap();
    fs::write(dir.path().join("test.yml"), include_str!("alerts.test.yml")).unwrap();
    let mut command = Command::new(promtool);
    try_run(command.args(["test", "rules", "test.yml"]).current_dir(dir.path()), "").unwrap();
}

#[test]
fn no_query_aggregates_over_clusters() {
    for artifact in ["alerts", "grafana"] {
        let text = flaredb(&["generate", artifact]).unwrap();
        let count = |part: &str| text.matches(part).count();
        assert_eq!(count(" by ("), count(" by (job, namespace, cluster"), "{artifact}");
        assert_eq!(["sum(", "min(", "max("].map(count), [0; 3], "{artifact}");
    }
}
