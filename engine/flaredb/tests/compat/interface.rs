//! The released flags, settings, commands, routes and metrics are still supported.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use serde_json::Value;
use test_support::ports::address;
use test_support::process::run;
use test_support::release::{self, FIFTH, FOURTH, Release, assert_supported, http};
use test_support::resp::{Reply, ask};
use test_support::temp_dir;
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;
use crate::support::node::PROGRAM;

#[test]
fn released_command_lines_parse() {
    release::assert_command_lines_parse(PROGRAM);
}

#[test]
fn released_config_keys_are_accepted() {
    for release in release::WITH_INTERFACES {
        run(Command::new(PROGRAM).arg("check-config").arg(release.path("config.toml")));
    }
    let path = release::SECOND.path("config.toml");

    // Acceptance proves something only while unknown keys are rejected.
    let directory = temp_dir();
    let unknown = directory.path().join("unknown.toml");
    fs::write(&unknown, format!("unknown = 1\n{}", fs::read_to_string(path).unwrap())).unwrap();
    let output = Command::new(PROGRAM).arg("check-config").arg(unknown).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
}

#[test]
fn released_flags_and_environment_variables_override_the_config_file() {
    let check = |release: Release| {
        let mut command = Command::new(PROGRAM);
        command.env_clear().args(["start", "--check", "--config"]);
        command.arg(release.path("config.toml"));
        command
    };
    // `--check` prints the origin of each setting, so an override changes the output.
    // No file suits all settings: `auto_join` excludes `tls_optional`.
    let files = [FIFTH, FOURTH].map(|release| (release, run(&mut check(release))));
    assert_supported("settings.txt", "FLAREDB_UNKNOWN=1", |line| {
        files.iter().any(|(release, from_file)| {
            let output = match line.split_once('=').filter(|_| line.starts_with("FLAREDB_")) {
                Some((name, value)) => check(*release).env(name, value).output().unwrap(),
                None => check(*release).arg(line).output().unwrap(),
            };
            output.status.success() && output.stdout != from_file.as_bytes()
        })
    });
}

#[test]
fn admin_reads_the_password_from_the_environment() {
    let mut cluster = Cluster::prepare("password");
    let mut start = cluster.command(1);
    start.env("FLAREDB_PASSWORD", "secret");
    cluster.run(1, start);
    let at = cluster.client(1).to_string();
    let accepts = |password| {
        let mut admin = Command::new(PROGRAM);
        admin.args(["admin", "--at", &at, "node", "list"]).env("FLAREDB_PASSWORD", password);
        admin.output().unwrap().status.success()
    };
    wait_for("admin authenticates", || accepts("secret"));
    assert!(!accepts("wrong"));
}

#[test]
fn released_routes_metrics_and_commands_are_served() {
    // Metrics of peer connections have samples only in a cluster.
    let (mut cluster, web) = (Cluster::prepare("interface"), address());
    let mut start = cluster.command(1);
    start.arg(format!("--http={web}"));
    cluster.run(1, start);
    (2..=3).for_each(|node| cluster.start_node(node));
    cluster.wait_until_ready();
    wait_for("the node is ready", || {
        http(web, "GET /readyz").is_ok_and(|response| response.status() != 503)
    });

    assert_supported("routes.txt", "GET /unknown", |route| {
        // An election may start at any time.
        matches!((route, http(web, route).unwrap().status()), (_, 200) | ("GET /readyz", 503))
    });
    release::assert_metrics_are_served(web);
    let keys = state_keys(web);
    assert_supported("state.txt", ".unknown", |key| keys.contains(key));
    assert_supported("commands.txt", "unknown", |name| {
        ask(cluster.client(1), &["COMMAND", "INFO", name]).unwrap().list() != [Reply::Nil]
    });
    crate::commands::assert_descriptions_are_kept(cluster.client(1));
}

/// Returns the path of every JSON key in `/v1/state`, such as `.groups.leader`.
fn state_keys(web: SocketAddr) -> BTreeSet<String> {
    let state = serde_json::from_str(&http(web, "GET /v1/state").unwrap().body()).unwrap();
    let (mut keys, mut pending) = (BTreeSet::new(), vec![(String::new(), state)]);
    while let Some((path, value)) = pending.pop() {
        match value {
            Value::Array(items) => pending.extend(items.into_iter().map(|v| (path.clone(), v))),
            Value::Object(fields) => {
                pending.extend(fields.into_iter().map(|(key, v)| (format!("{path}.{key}"), v)));
            }
            _ => {}
        }
        keys.insert(path);
    }
    keys
}

#[test]
fn the_planner_keeps_its_released_paths() {
    use flaredb::admin::conductor::{Conductor, Round};
    use flaredb::admin::goals::{Goal, GoalError, Goals, changed, chosen, drained, voters};
    use flaredb::admin::plan::{Seen, Step};

    let (seen, group) = (&Default::default(), engine::GroupId(1));
    assert_eq!(chosen(seen, Some(1)), Err(GoalError::NoGroup(group)));
    assert_eq!(voters(seen, group), Err(GoalError::NoLeader(group)));
    assert_eq!(changed(seen, &[], None, None), Ok(Goals::new()));
    let goals = drained(seen, &[], engine::NodeId(1), None, &[].into(), false).unwrap();
    assert_eq!(Conductor::new(goals).round(seen), Round::default());
    assert!(matches!(Seen::default().towards(&Goal::default()), Step::Wait(_)));
}

#[test]
fn the_record_of_the_autopilot_keeps_its_released_paths_fields_and_traits() {
    use std::fmt::Debug;
    use std::panic::{RefUnwindSafe, UnwindSafe};

    use flaredb::autopilot::{Move, Policy, Reason, Record, Reshard};

    fn parse<T>(text: &str) -> T
    where
        T: Clone + Debug + Eq + serde::Serialize + serde::de::DeserializeOwned,
        T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe,
    {
        serde_json::from_str(text).unwrap()
    }

    let record: Record = parse(&Record::default().encode());
    assert_eq!((Record::parse(""), record.running()), (Ok(record.clone()), 0));
    let Record { holds, last_number, moves_done, splits_done, merges_done, .. } = record;
    assert_eq!([holds, last_number, moves_done, splits_done, merges_done], [0_u64; 5]);
    let Record { zones, dead, moves, abandoned, .. } = &record;
    assert_eq!([zones.len(), dead.len(), moves.len(), abandoned.len()], [0; 4]);
    assert_eq!((record.enabled, record.is_balancing, record.reshard), (false, false, None));

    let Policy { grace_ms, cooldown_ms, tolerance_percent, .. } = parse("{}");
    assert_eq!([grace_ms, cooldown_ms, tolerance_percent], [600_000_u64, 600_000, 20]);
    let Policy { split_bytes, split_ops, merge_bytes, min_groups, .. } = record.policy;
    assert_eq!([split_bytes, split_ops, merge_bytes, min_groups], [1 << 30, 200_000, 64 << 20, 0]);
    assert_eq!(record.policy, Policy::default());

    let change: Move = parse(r#"{"add":4,"remove":[1],"voters":3,"reason":"Zones"}"#);
    assert_eq!(change.to_string(), "move the replica from node 1 to node 4 (zones)");
    assert_eq!((change.add, change.remove, change.voters), (Some(4), [1].into(), 3));
    assert_eq!([change.reason; 2], [Reason::Zones; 2]);
    let reasons: [Reason; 4] = parse(r#"["DeadNode","Repair","Cleanup","Balance"]"#);
    assert_eq!(reasons, [Reason::DeadNode, Reason::Repair, Reason::Cleanup, Reason::Balance]);

    let reshard: Reshard = parse(r#"{"from":2,"to":9,"split":[100,[3]]}"#);
    assert_eq!(reshard.to_string(), "group 2: split at slot 100 into group 9");
    assert_eq!((reshard.from, reshard.to, reshard.split), (2, 9, Some((100_u16, vec![3]))));
}
