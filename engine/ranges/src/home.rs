//! The state machine of the home group, which holds the autopilot's register.
//!
//! The state and a command are each a [`Register`]. A query is a heartbeat: a node and its report.

use autopilot::register::{Exchange, HeartbeatReply, Register};
use bytes::Bytes;
use engine::{NodeId, Op};

use crate::bounds::HOME;
use crate::wire::{self, Entry, Query};

/// Connects a node's replica of the home group with its placement agent.
#[derive(Debug, Default)]
pub(crate) struct Home {
    exchange: Exchange,
}

impl Home {
    /// Applies a [`compare_and_set`], and replies whether it was stored.
    pub(crate) fn apply(&self, state: &mut Bytes, command: &[u8], reply: &mut Vec<u8>) {
        let mut register: Register = wire::decode(&state[..]).unwrap_or_default();
        let is_stored = wire::decode(command).is_some_and(|write| register.apply(write));
        if is_stored {
            *state = wire::encode(&register).into();
            self.exchange.publish(HOME, &register);
        }
        reply.extend(wire::encode(&is_stored));
    }

    /// Answers a [`heartbeat`]. The reply to a malformed one is empty.
    pub(crate) fn read(&self, state: &[u8], query: &[u8], reply: &mut Vec<u8>) {
        let Some((node, report)) = wire::decode::<(u64, Vec<u8>)>(query) else { return };
        let register = wire::decode(state).unwrap_or_default();
        reply.extend(wire::encode(&self.exchange.heartbeat(&register, NodeId(node), &report)));
    }

    pub(crate) fn exchange(&self) -> &Exchange {
        &self.exchange
    }
}

/// Returns the write that stores the value of `write` if the register still has its version.
pub(crate) fn compare_and_set(write: &Register) -> Op {
    Op::Write(Entry::Home(wire::encode(write).into()).encode())
}

/// Returns the read that delivers a node's report. With an empty one it only reads the register.
pub(crate) fn heartbeat(node: NodeId, report: &[u8]) -> Op {
    Op::Read(Query::Home(wire::encode(&(node.0, report)).into()).encode())
}

pub(crate) fn parse_heartbeat(reply: &[u8]) -> Option<HeartbeatReply> {
    wire::decode(reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_register_keeps_its_bytes_and_refuses_stale_and_malformed_writes() {
        let (home, mut state, mut replies) = (Home::default(), Bytes::new(), Vec::new());
        for command in [b"\x00\x02on", b"\x00\x02no", b"\x01\x09no"] {
            home.apply(&mut state, command, &mut replies);
        }
        assert_eq!((&state[..], &replies[..]), (&b"\x01\x02on"[..], &[1, 0, 0][..]));
        let mut reply = Vec::new();
        home.read(&state, b"\x07", &mut reply);
        home.read(&state, b"\x07\x01r", &mut reply);
        assert_eq!(reply, b"\x01\x02on\x00");
    }
}
