//! Released names and their standard names are interchangeable.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Sender, channel};

use engine::{
    AdminStep, ApplyBatch, Engine, EngineConfig, GroupId, Index, Limits, RestoreError, StateMachine,
};
use test_support::temp_dir;
use test_support::wait::wait_for;

/// The methods that have one name.
macro_rules! common_methods {
    () => {
        fn apply(&mut self, batch: &mut ApplyBatch<'_>) {
            while batch.next_entry().is_some() {}
        }
        fn read(&mut self, _: &[u8], _: &mut Vec<u8>) {}
        fn digest(&self) -> u64 {
            0
        }
    };
}

/// A state machine, a wrapper and a caller that know only one set of names.
macro_rules! using_names {
    ($module:ident: $snapshot:ident, $restore:ident, $prefetch:ident, $drop:ident) => {
        mod $module {
            use super::*;

            pub(super) struct Machine(pub(super) Vec<u8>);

            impl StateMachine for Machine {
                common_methods!();
                fn $snapshot(&mut self, bytes: usize, chunk: &mut Vec<u8>) -> bool {
                    chunk.extend(&self.0[..bytes]);
                    true
                }
                fn $restore(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
                    self.0 = chunk.to_vec();
                    Ok(())
                }
                fn $prefetch(&self, queries: &mut dyn Iterator<Item = &[u8]>) {
                    queries.next();
                }
                fn $drop(&mut self) -> bool {
                    true
                }
            }

            /// Has the same address as its inner state machine.
            pub(super) struct Wrapper<M>(pub(super) M);

            impl<M: StateMachine> StateMachine for Wrapper<M> {
                common_methods!();
                fn begin_snapshot(&mut self) -> bool {
                    self.0.begin_snapshot()
                }
                fn $snapshot(&mut self, bytes: usize, chunk: &mut Vec<u8>) -> bool {
                    self.0.$snapshot(bytes, chunk)
                }
                fn $restore(&mut self, chunk: &[u8]) -> Result<(), RestoreError> {
                    self.0.$restore(chunk)
                }
                fn $prefetch(&self, queries: &mut dyn Iterator<Item = &[u8]>) {
                    self.0.$prefetch(queries);
                }
                fn $drop(&mut self) -> bool {
                    self.0.$drop()
                }
            }

            /// Returns whether each method reached a `Machine`.
            pub(super) fn call(machine: &mut dyn StateMachine) -> [bool; 4] {
                let (mut chunk, mut queries) = (Vec::new(), [&b"query"[..]].into_iter());
                machine.$prefetch(&mut queries);
                let is_restored = machine.$restore(b"state").is_ok();
                let is_saved = machine.$snapshot(2, &mut chunk) && chunk == b"st";
                [queries.len() == 0, is_restored, is_saved, machine.$drop()]
            }
        }
    };
}

using_names!(old: snapshot_piece, restore_piece, expect, free_piece);
using_names!(new: snapshot_chunk, restore_chunk, prefetch_reads, drop_step);

/// Implements neither set of names, and reports each snapshot that begins.
struct Neither(Sender<()>);

impl StateMachine for Neither {
    common_methods!();
    fn begin_snapshot(&mut self) -> bool {
        self.0.send(()).is_ok()
    }
}

fn assert_calls<M: StateMachine>(create: fn() -> M, is_reached: bool) {
    for call in [old::call, new::call] {
        let results = [
            call(&mut create()),
            call(&mut old::Wrapper(create())),
            call(&mut new::Wrapper(create())),
            call(&mut old::Wrapper(new::Wrapper(create()))),
            call(&mut new::Wrapper(old::Wrapper(create()))),
        ];
        assert_eq!(results, [[is_reached; 4]; 5]);
    }
}

#[test]
fn callers_wrappers_and_state_machines_may_each_use_either_name() {
    assert_calls(|| old::Machine(Vec::new()), true);
    assert_calls(|| new::Machine(Vec::new()), true);
    assert_calls(|| Neither(channel().0), false);
}

#[test]
fn an_alias_still_forwards_after_a_panic() {
    let mut machine = new::Machine(Vec::new());
    assert!(catch_unwind(AssertUnwindSafe(|| machine.snapshot_piece(1, &mut Vec::new()))).is_err());
    assert!(machine.snapshot_piece(0, &mut Vec::new()));
}

#[test]
fn a_snapshot_fails_if_neither_name_is_implemented() {
    let (directory, group, (sender, attempts)) = (temp_dir(), GroupId(1), channel());
    let engine = Engine::builder(EngineConfig::single(directory.path(), 1))
        .state_machine(move |_| Box::new(old::Wrapper(Neither(sender.clone()))))
        .start()
        .unwrap();
    let client = engine.client();
    wait_for("a write", || client.write(group, "a").wait());
    // The second attempt shows that the first has ended.
    for _ in 0..2 {
        wait_for("a snapshot begins", || {
            let latest = client.admin_step(group, AdminStep::snapshot(Index(1))).wait();
            assert_eq!(latest.unwrap(), Index(0));
            attempts.try_recv()
        });
    }
    client.write(group, "b").wait().unwrap();
}

#[test]
fn accessors_use_the_released_fields() {
    let limits = Limits::default().with_client_requests(7).with_mesh_messages(9);
    assert_eq!(limits, Limits { door_requests: 7, mesh_parcels: 9, ..Limits::default() });
    assert_eq!((limits.client_requests(), limits.mesh_messages()), (7, 9));
    let config = EngineConfig::single("", 1).with_on_wal_corruption(engine::OnCorruption::Isolate);
    assert_eq!(config.on_log_damage, engine::OnDamage::Isolate);
}
