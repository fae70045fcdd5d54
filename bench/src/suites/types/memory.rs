//! Resident memory per element, in one large collection and in many small ones.

use std::thread;
use std::time::Duration;

use super::fill::TYPES;
use super::{PEERS, Size, TypesArgs, goal};
use crate::error::BenchError;
use crate::peers::Peer;
use crate::report::{Asked, Better, Figures, Goal};

/// The WAL releases its cache after 5 s without writes.
const WAL_CACHE_RELEASE: Duration = Duration::from_secs(6);
const SMALL_LEN: u64 = 10;

pub(super) fn run(args: &TypesArgs, figures: &mut Figures) -> Result<Vec<Goal>, BenchError> {
    let mut goals = Vec::new();
    println!("\n{:<40} {:>12} {:>12}", "resident bytes per element", "FlareDB", "Redis");
    for kind in TYPES {
        for len in [args.elements, SMALL_LEN] {
            let keys = args.elements / len;
            let what = format!("memory, {}, {keys} × {len}", kind.name);
            let mut row = format!("{what:<40}");
            for peer in PEERS {
                let (_scratch, running) = args.start(peer, Size::OneNode)?;
                let settled_bytes = || {
                    if peer == Peer::Flaredb {
                        thread::sleep(WAL_CACHE_RELEASE);
                    }
                    running.resident_bytes()
                };
                let empty = settled_bytes();
                kind.fill(running.target.endpoints[0], keys, len, args.load.bytes)?;
                let growth = settled_bytes().saturating_sub(empty);
                let bytes = growth as f64 / (keys * len) as f64;
                row += &format!(" {bytes:>12.1}");
                figures.add(&what, (peer.role(), peer.name()), ("B", Better::Less), vec![bytes]);
            }
            println!("{row}");
            goals.push(goal(what, Asked::Times(1.3, Peer::Redis.name())));
        }
    }
    Ok(goals)
}
