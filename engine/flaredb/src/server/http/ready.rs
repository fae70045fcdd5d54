//! The `/readyz` route.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use axum::http::StatusCode;

use super::Source;
use crate::server::health::collect;
use crate::server::health::readiness::{Observation, Readiness, Verdict};
use crate::slots::SLOTS;
use crate::state::loading::Loading;
use crate::state::topology::{Health, owning_groups};
use crate::sync::lock;

/// How long a probe waits for a problem of unknown age to pass, such as a leadership transfer.
const CONFIRM_FOR: Duration = Duration::from_millis(500);
const CONFIRM_INTERVAL: Duration = Duration::from_millis(100);

type Response = (StatusCode, String);

/// The readiness of a node, and the last response with the time at which its probe began.
#[derive(Debug, Default)]
pub(super) struct Probes(Mutex<(Readiness, Option<(Instant, Response)>)>);

impl Probes {
    /// Blocks. Probes that wait for each other share one response.
    pub(super) fn respond(&self, source: &Source) -> Response {
        let arrived = Instant::now();
        let (readiness, last) = &mut *lock(&self.0);
        if let Some((_, response)) = last.as_ref().filter(|(began, _)| *began > arrived) {
            return response.clone();
        }
        let began = Instant::now();
        let (mut verdict, mut text) = observe(readiness, source);
        let is_doubtful = verdict.is_doubtful;
        while is_doubtful && !verdict.is_ready && began.elapsed() < CONFIRM_FOR {
            std::thread::sleep(CONFIRM_INTERVAL);
            (verdict, text) = observe(readiness, source);
        }
        let status =
            if verdict.is_ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        last.insert((began, (status, text))).1.clone()
    }
}

fn observe(readiness: &mut Readiness, source: &Source) -> (Verdict, String) {
    let (view, table) = (&source.view, source.server.slot_table());
    let health = &collect(&source.client);
    let (slots, loading) = (Health::of(view, table), Loading::of(view));
    let owners: &Vec<_> = &owning_groups(table).iter().map(|group| group.number()).collect();
    let (has_all_slots, is_replaying) = (slots.is_ok(), loading.is_some());
    let seen = Observation { node: view.node(), health, owners, has_all_slots, is_replaying };
    let mut verdict = readiness.observe(&seen, Instant::now());
    if !source.server.users().is_confirmed() {
        verdict.is_ready = false;
        verdict.reasons += "this node has not confirmed the cluster's users\n";
    }
    let text = body(slots, loading, &verdict.reasons);
    (verdict, text)
}

fn body(slots: Health, loading: Option<Loading>, reasons: &str) -> String {
    let mut text = format!("{} of {SLOTS} slots have a leader\n{reasons}", slots.reachable);
    if let Some(Loading { total, loaded }) = loading {
        text += &format!("WAL replay in progress: {loaded} of {total} bytes\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use engine::{ClusterHealth, NodeId};

    use super::*;

    #[test]
    fn a_node_that_replays_its_log_is_not_ready() {
        let (node, health) = (NodeId(1), &ClusterHealth::default());
        let seen =
            Observation { node, health, owners: &[], has_all_slots: true, is_replaying: true };
        assert!(!Readiness::default().observe(&seen, Instant::now()).is_ready);
        let slots = Health { assigned: SLOTS, reachable: SLOTS, leaders: 1 };
        let text = body(slots, Some(Loading { total: 20, loaded: 7 }), "");
        assert!(text.ends_with("\nWAL replay in progress: 7 of 20 bytes\n"), "{text}");
    }
}
