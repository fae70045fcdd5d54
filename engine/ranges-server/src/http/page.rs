//! The status page. It has no script, and the template escapes all text.

use std::sync::Arc;

use axum::extract::State;
use axum::http::header;
use axum::response::{Html, IntoResponse, Response};
use maud::{DOCTYPE, Markup, PreEscaped, html};
use ranges::{NodeStatus, RangeStatus, Service, Status};
use server_common::text::printable;

use super::admin::unavailable;
use super::error::HttpError;
use super::{Shared, blocking};

const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'";
const REFRESH_SECONDS: u32 = 5;
/// The ranges without a leader are shown in addition.
const RANGES_MAX: usize = 500;
const KEY_CHARACTERS_MAX: usize = 80;
const NODE_COLUMNS: &[&str] =
    &["Node", "State", "Address", "Zone", "Ranges", "Size", "Service version"];
const RANGE_COLUMNS: &[&str] =
    &["Range", "From", "Below", "Size", "Leader", "Voters", "Timers", "Messages", "Failed"];

pub(super) async fn render<S: Service>(
    State(shared): State<Arc<Shared<S>>>,
) -> Result<Response, HttpError> {
    let admin = shared.admin.clone();
    let status = blocking(move || admin.status()).await?.map_err(unavailable)?;
    let page = Html(page(&shared, &status).into_string());
    Ok(([(header::CONTENT_SECURITY_POLICY, POLICY)], page).into_response())
}

fn page<S: Service>(shared: &Shared<S>, status: &Status) -> Markup {
    let title = format!("{}: cluster {}", shared.program, printable(&shared.config.cluster));
    let shown = status.ranges.iter().enumerate();
    let shown =
        Vec::from_iter(shown.filter(|(index, it)| *index < RANGES_MAX || it.leader.is_none()));
    let placement = match &status.placement {
        Some(placement) if placement.enabled => "on",
        Some(_) => "off",
        None => "unavailable",
    };
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta http-equiv="refresh" content=(REFRESH_SECONDS);
                title { (title) }
                style { (PreEscaped(include_str!("page.css"))) }
            }
            body {
                h1 { (title) }
                p {
                    "Seen from node " (shared.config.node) "."
                    " Automatic placement is " (placement) "."
                    @if let Some(last) = &status.last_backup {
                        " The last scheduled backup is " (last.age_seconds / 60) " min old,"
                        " on node " (last.node) "."
                    } @else {
                        " There is no scheduled backup."
                    }
                }
                @if status.warnings.is_empty() {
                    p.good { "No warnings" }
                } @else {
                    ul.bad { @for warning in &status.warnings { li { (printable(warning)) } } }
                }
                @for change in &status.changes { p { "Running: " (printable(change)) } }
                h2 { "Nodes" }
                (table(NODE_COLUMNS, html! {
                    @for node in &status.nodes { (node_row(shared, node)) }
                }))
                h2 { "Ranges" }
                @if shown.len() < status.ranges.len() {
                    p { (shown.len()) " of " (status.ranges.len()) " are shown." }
                }
                (table(RANGE_COLUMNS, html! {
                    @for (_, range) in shown { (range_row(range)) }
                }))
            }
        }
    }
}

fn table(columns: &[&str], rows: Markup) -> Markup {
    html! { div.scroll { table { tr { @for column in columns { th { (column) } } } (rows) } } }
}

fn node_row<S: Service>(shared: &Shared<S>, node: &NodeStatus) -> Markup {
    let host = shared.config.address_of(node.id).filter(|address| address.name().is_some());
    html! {
        tr {
            td { (node.id) }
            td.good[node.is_up].bad[!node.is_up] {
                @if node.is_up { "up" } @else { "down" }
                @if node.is_drained { ", drained" }
            }
            td { (node.address) @if let Some(host) = host { " (" (host.host()) ")" } }
            td { (printable(node.zone.as_deref().unwrap_or_default())) }
            td { (node.ranges) }
            td { (size(node.bytes)) }
            td { @if let Some(version) = node.service_version { (version) } @else { "unknown" } }
        }
    }
}

fn range_row(range: &RangeStatus) -> Markup {
    let voters = Vec::from_iter(range.voters.iter().map(u64::to_string)).join(", ");
    html! {
        tr {
            td { (range.group) }
            @if let Some(start) = &range.start {
                td { @if start.is_empty() { "the start" } @else { (key(start)) } }
                td { @if let Some(end) = &range.end { (key(end)) } @else { "the end" } }
                td { (size(range.bytes)) }
            } @else {
                td colspan="3" { "unknown" }
            }
            @if let Some(leader) = range.leader { td { (leader) } } @else { td.bad { "none" } }
            td { (voters) }
            td { (range.timers) }
            td { (range.messages) }
            td.bad[range.failed_commands > 0] { (range.failed_commands) }
        }
    }
}

fn key(key: &[u8]) -> Markup {
    let text = std::str::from_utf8(key).map_or_else(|_| key.escape_ascii().to_string(), printable);
    let shown = String::from_iter(text.chars().take(KEY_CHARACTERS_MAX));
    html! { code { (shown) } @if shown.len() < text.len() { "…" } }
}

fn size(bytes: u64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB"];
    match (bytes.max(1).ilog2() as usize / 10).min(units.len()) {
        0 => format!("{bytes} B"),
        power => format!("{:.1} {}", bytes as f64 / 1024_f64.powi(power as i32), units[power - 1]),
    }
}
