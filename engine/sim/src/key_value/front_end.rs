//! Model of the Redis front end. It stamps requests with the node's wall clock. A read that finds
//! the group clock behind its timestamp advances that clock and retries.

use bytes::Bytes;
use engine::internal::bare::RequestOptions;
use engine::{GroupId, Op, Outcome, RequestError};
use flaredb::kv::{Answer, Write, query};

use super::ClientInput;
use super::probes::is_lease_probe;
use super::workload::{Action, Command};
use crate::cluster::Cluster;
use crate::effects::done;
use crate::node::{Host, Input};
use crate::plant::Plant;

/// A read that waits for the group's clock.
#[derive(Clone, Debug)]
pub(crate) struct Advance {
    group: GroupId,
    query: Bytes,
}

impl Cluster {
    pub(crate) fn receive_client_input(
        &mut self,
        place: usize,
        host: &mut Host,
        input: ClientInput,
    ) {
        match input {
            ClientInput::Request { ticket, group, action } => {
                self.receive_request(place, host, ticket, group, &action);
            }
            ClientInput::ContinueRead { ticket, group, op } => {
                host.pending.insert(ticket, false);
                self.submit_request(host, group, op, ticket);
            }
        }
    }

    /// Gives a client's request its timestamp, and submits it to the shard.
    fn receive_request(
        &mut self,
        place: usize,
        host: &mut Host,
        ticket: u64,
        group: GroupId,
        action: &Action,
    ) {
        let stamp_ms = self.nodes[place].wall_ms(self.now);
        self.record_stamp(ticket, group, stamp_ms, action.is_read());
        let op = action.op(stamp_ms);
        let leads = host.leads(group);
        let at_once = match self.plant {
            Some(Plant::AnyReplicaReads) => action.is_read(),
            Some(Plant::LeaderReadsAtOnce) => action.is_read() && leads,
            Some(Plant::EarlyAnswer) => leads && matches!(action.command, Command::Set(_)),
            _ => false,
        };
        host.pending.insert(ticket, at_once);
        if at_once {
            let mut reply = done().to_vec();
            if let (Op::Read(query), Some(machine)) = (&op, host.shard.machine(group)) {
                reply.clear();
                machine.read(query, &mut reply);
            }
            host.output.replies.push((ticket, Ok(reply.into())));
            if action.is_read() {
                host.pending.remove(&ticket);
                return;
            }
        }
        self.submit_request(host, group, op, ticket);
    }

    fn submit_request(&mut self, host: &mut Host, group: GroupId, op: Op, ticket: u64) {
        let client = (ticket % self.plan.clients as u64) as usize;
        let is_local = matches!(op, Op::Read(_)) && self.reads_locally(client);
        let options = RequestOptions::default().forward(is_local || self.forwards(client));
        let (group, op) = match &op {
            Op::Read(query) if is_local || self.has_follower_reads && self.forwards(client) => {
                engine::internal::bare::follower_read(group, query, &host.view)
            }
            _ => (group, op),
        };
        host.with_shard(|shard, io| shard.submit(group, op, ticket, options, io));
    }

    /// Returns an outcome to its client or probe. If a read found the group clock behind, this
    /// continues the read instead.
    pub(crate) fn key_value_outcome(&mut self, place: usize, ticket: u64, outcome: Outcome) {
        if is_lease_probe(ticket) {
            return self.finish_lease_probe(ticket, outcome);
        }
        let wall_ms = self.nodes[place].wall_ms(self.now);
        let Some(host) = &mut self.nodes[place].host else {
            return self.send_reply(ticket, outcome);
        };
        if let Some(Advance { group, query }) = host.advancing.remove(&ticket) {
            return match outcome {
                Ok(_) => {
                    let input = ClientInput::ContinueRead { ticket, group, op: Op::Read(query) };
                    self.push_input(place, Input::Client(input));
                }
                // The client's request is a read, so it is safe to retry in either case.
                Err(RequestError::Uncertain { .. }) => {
                    self.send_reply(ticket, Err(RequestError::NoLeader));
                }
                Err(error) => self.send_reply(ticket, Err(error)),
            };
        }
        let Ok(bytes) = &outcome else { return self.send_reply(ticket, outcome) };
        let Some(Answer::Behind { query, then }) = Answer::decode(bytes) else {
            return self.send_reply(ticket, outcome);
        };
        let (query, then) = (bytes.slice_ref(query), bytes.slice_ref(then));
        let stamp_ms = query::stamp_of(&query).unwrap_or(0).max(wall_ms);
        let client = &self.kv.clients[(ticket % self.plan.clients as u64) as usize];
        if client.ticket != ticket {
            // The client has given up on this request.
            return;
        }
        let group = client.group;
        if self.plant == Some(Plant::ClockLeftBehind) {
            return self.send_reply(ticket, Ok(then));
        }
        host.advancing.insert(ticket, Advance { group, query });
        self.kv.clocks.issued(group, stamp_ms);
        let op = Op::Write(Write::AdvanceClock.encode(stamp_ms));
        self.push_input(place, Input::Client(ClientInput::ContinueRead { ticket, group, op }));
    }
}
