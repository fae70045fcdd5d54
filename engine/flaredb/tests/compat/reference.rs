//! `docs/flaredb/REFERENCE.md` lists the commands and metrics that a node serves.
//!
//! With `DOCS_REWRITE=1`, the test regenerates the lists.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;

use test_support::http;
use test_support::ports::address;
use test_support::resp::ask;
use test_support::wait::wait_for;

use crate::support::cluster::Cluster;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/flaredb/REFERENCE.md");

/// Renders pairs of kind and name as a section, with one table row per kind.
fn section<'a>(title: &str, items: impl Iterator<Item = (&'a str, String)>) -> String {
    let mut rows: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (kind, name) in items {
        rows.entry(kind).or_default().insert(name);
    }
    let mut text = format!("\n## {title}\n\n| Kind | Names |\n|---|---|\n");
    for (kind, names) in rows {
        let names: Vec<String> = names.into_iter().collect();
        writeln!(text, "| {kind} | {} |", names.join(", ")).unwrap();
    }
    text
}

#[test]
fn the_reference_lists_every_command_and_metric() {
    let (mut cluster, web) = (Cluster::prepare("reference"), address());
    let mut start = cluster.command(1);
    start.arg(format!("--http={web}"));
    cluster.run(1, start);
    (2..=3).for_each(|node| cluster.start_node(node));
    cluster.wait_until_ready();
    wait_for("metrics are served", || {
        http::get("/metrics").send(web).is_ok_and(|(status, _)| status == 200)
    });

    let docs = ask(cluster.client(1), &["COMMAND", "DOCS"]).unwrap();
    let commands = docs.list().chunks(2).map(|command| {
        let group = command[1].list().chunks(2).find(|field| field[0].text() == "group").unwrap();
        (group[1].text(), command[0].text().to_uppercase())
    });
    let scrape = http::get("/metrics").send(web).unwrap().1;
    let metrics = scrape.lines().filter_map(|line| {
        let (name, kind) = line.strip_prefix("# TYPE flaredb_")?.split_once(' ')?;
        Some((kind, name.to_owned()))
    });

    let page = fs::read_to_string(PAGE).unwrap();
    let (introduction, _) = page.split_once("\n## ").unwrap();
    let (commands, metrics) = (section("Commands", commands), section("Metrics", metrics));
    let expected = format!("{introduction}{commands}{metrics}");
    if std::env::var_os("DOCS_REWRITE").is_some() {
        fs::write(PAGE, expected).unwrap();
    } else {
        assert_eq!(page, expected, "REFERENCE.md is stale; rerun this test with DOCS_REWRITE=1");
    }
}
