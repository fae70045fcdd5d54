//! The `/readyz` route.

use std::time::Instant;

use server_common::http::readiness::{Observation, Readiness, Verdict};

use super::Source;
use crate::server::health::collect;
use crate::slots::SLOTS;
use crate::state::loading::Loading;
use crate::state::topology::{Health, owning_groups};

pub(super) fn observe(readiness: &mut Readiness, source: &Source) -> (Verdict, String) {
    let (view, table) = (&source.view, source.server.slot_table());
    let health = &collect(&source.client);
    let (slots, loading) = (Health::of(view, table), Loading::of(view));
    let owners: &Vec<_> = &owning_groups(table).iter().map(|group| group.number()).collect();
    let (is_serving, is_replaying) = (slots.is_ok(), loading.is_some());
    let seen = Observation { node: view.node(), health, owners, is_serving, is_replaying };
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
        let seen = Observation { node, health, owners: &[], is_serving: true, is_replaying: true };
        assert!(!Readiness::default().observe(&seen, Instant::now()).is_ready);
        let slots = Health { assigned: SLOTS, reachable: SLOTS, leaders: 1 };
        let text = body(slots, Some(Loading { total: 20, loaded: 7 }), "");
        assert!(text.ends_with("\nWAL replay in progress: 7 of 20 bytes\n"), "{text}");
    }
}
