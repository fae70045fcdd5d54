//! CLUSTER: reports slot ownership. SLOTS, SHARDS and NODES assign each slot to its group's leader
//! and list every node as a master, because each node leads some groups and follows others.

use std::fmt::Write as _;

use engine::Op;

use super::connection::check_cluster_port;
use super::{Action, Call, CommandError, CommandResult, KeyScan, Spec, dispatch};
use crate::kv::Query;
use crate::resp::Writer;
use crate::slots::{SLOTS, slot_of};
use crate::spec::{ImportRule, KEYSPACE, Keys, LOADING, Meta, STALE, tip};
use crate::state::topology::{Endpoint, Health, OwnedRange, endpoints, owners, remote_leader};

/// The gap between a client port and the bus port that Redis would have.
const BUS_PORT_GAP: u16 = 10_000;

pub(super) const COMMANDS: &[Spec] = &[Meta::new("cluster", -2, Keys::None, LOADING | STALE)
    .summary("Reports the topology.")
    .import(ImportRule::Cluster)
    .run(run)
    .subcommands(CLUSTER)];

const CLUSTER: &[Spec] = &[
    Meta::sub("slots", 2)
        .summary("Lists each slot range with its leader.")
        .tips(&[tip::VARIES])
        .run(slots),
    Meta::sub("shards", 2)
        .summary("Lists each node with the slot ranges it leads.")
        .tips(&[tip::VARIES])
        .run(shards),
    Meta::sub("nodes", 2)
        .summary("Lists the nodes with their addresses and slots, one per line.")
        .tips(&[tip::VARIES])
        .run(nodes),
    Meta::sub("info", 2)
        .summary("Reports cluster health as seen by this node.")
        .tips(&[tip::VARIES])
        .run(info),
    Meta::sub("keyslot", 3).docs("key", "Returns the slot that a key hashes to.").run(keyslot),
    Meta::sub("myid", 2)
        .summary("Returns this endpoint's Redis Cluster node ID.")
        .run(|call| call.reply_bulk(myself(call).name(call.view).as_bytes())),
    Meta::sub("myshardid", 2)
        .summary("Returns this endpoint's Redis Cluster shard ID.")
        .tips(&[tip::VARIES])
        .run(|call| call.reply_bulk(myself(call).shard_id(call.view).as_bytes())),
    Meta::sub("countkeysinslot", 3)
        .with_flags(KEYSPACE)
        .docs("slot", "Counts the keys of a slot, if this node leads it.")
        .run(countkeysinslot),
    Meta::sub("getkeysinslot", 4)
        .with_flags(KEYSPACE)
        .docs("slot count", "Returns keys in a slot, if this node leads it.")
        .tips(&[tip::VARIES])
        .run(getkeysinslot),
    Meta::sub("links", 2).summary("Lists the peer connections.").tips(&[tip::VARIES]).run(links),
];

fn run(call: &mut Call<'_>) -> CommandResult {
    // As in Redis, an unknown subcommand is reported first.
    call.spec.sub(&call.args)?;
    check_cluster_port(call)?;
    dispatch(call)
}

fn known_owners(call: &Call<'_>) -> Vec<OwnedRange> {
    owners(call.view, call.server().slot_table())
}

/// The endpoint that the client is connected to.
fn myself(call: &Call<'_>) -> Endpoint {
    let core = if call.view.has_port_per_shard() { call.session.shard } else { 0 };
    Endpoint { node: call.view.node(), core }
}

fn slots(call: &mut Call<'_>) -> CommandResult {
    let (view, owners) = (call.view, known_owners(call));
    call.writer().array(owners.len());
    for owned in owners {
        let Some(addr) = owned.endpoint.addr(view) else {
            continue;
        };
        let hostname = call.server().names().advertised_hostname(owned.endpoint.node);
        let (ip, mut writer) = (addr.ip().to_string(), call.writer());
        writer.array(3);
        writer.integer(i64::from(owned.first));
        writer.integer(i64::from(owned.last));
        writer.array(4);
        writer.bulk(hostname.as_ref().unwrap_or(&ip).as_bytes());
        writer.integer(i64::from(addr.port()));
        writer.bulk(owned.endpoint.name(view).as_bytes());
        writer.map(usize::from(hostname.is_some()));
        if hostname.is_some() {
            field(&mut writer, "ip", &ip);
        }
    }
    Ok(Action::Replied)
}

fn field(writer: &mut Writer<'_>, key: &str, value: &str) {
    writer.bulk(key.as_bytes());
    writer.bulk(value.as_bytes());
}

fn shards(call: &mut Call<'_>) -> CommandResult {
    let (view, owners) = (call.view, known_owners(call));
    let endpoints = endpoints(view);
    call.writer().array(endpoints.len());
    for (endpoint, addr) in endpoints {
        let hostname = call.server().names().advertised_hostname(endpoint.node);
        let (ip, mut writer) = (addr.ip().to_string(), call.writer());
        let owned = owners.iter().filter(|owned| owned.endpoint == endpoint);
        writer.map(2);
        writer.bulk(b"slots");
        writer.array(owned.clone().count() * 2);
        for owned in owned {
            writer.integer(i64::from(owned.first));
            writer.integer(i64::from(owned.last));
        }
        writer.bulk(b"nodes");
        writer.array(1);
        writer.map(7 + usize::from(hostname.is_some()));
        field(&mut writer, "id", &endpoint.name(view));
        writer.bulk(b"port");
        writer.integer(i64::from(addr.port()));
        field(&mut writer, "ip", &ip);
        field(&mut writer, "endpoint", hostname.as_ref().unwrap_or(&ip));
        if let Some(hostname) = &hostname {
            field(&mut writer, "hostname", hostname);
        }
        field(&mut writer, "role", "master");
        writer.bulk(b"replication-offset");
        writer.integer(0);
        let health = if view.is_connected(endpoint.node) { "online" } else { "failed" };
        field(&mut writer, "health", health);
    }
    Ok(Action::Replied)
}

fn nodes(call: &mut Call<'_>) -> CommandResult {
    let (view, owners, myself) = (call.view, known_owners(call), myself(call));
    let mut text = String::new();
    for (endpoint, addr) in endpoints(view) {
        let node = endpoint.node;
        let up = view.is_connected(node);
        let (port, bus) = (addr.port(), addr.port().saturating_add(BUS_PORT_GAP));
        let flags = match (endpoint == myself, up) {
            (true, _) => "myself,master",
            (false, true) => "master",
            (false, false) => "master,fail?",
        };
        let link = if up { "connected" } else { "disconnected" };
        let name = endpoint.name(view);
        // Writing to a string cannot fail.
        let _ = write!(text, "{name} {}:{port}@{bus}", addr.ip());
        if let Some(hostname) = call.server().names().advertised_hostname(node) {
            let _ = write!(text, ",{hostname}");
        }
        let _ = write!(text, " {flags} - 0 0 {node} {link}");
        for owned in owners.iter().filter(|owned| owned.endpoint == endpoint) {
            let _ = match owned.first == owned.last {
                true => write!(text, " {}", owned.first),
                false => write!(text, " {}-{}", owned.first, owned.last),
            };
        }
        text.push('\n');
    }
    call.reply_verbatim(&text)
}

/// Lists one link to and one from each node, regardless of which side dialed and of buffer use.
fn links(call: &mut Call<'_>) -> CommandResult {
    let view = call.view;
    let others: Vec<Endpoint> = endpoints(view)
        .into_iter()
        .map(|(endpoint, _)| endpoint)
        .filter(|endpoint| endpoint.node != view.node() && view.is_connected(endpoint.node))
        .collect();
    let created = (call.now / 1000).saturating_sub(view.uptime().as_secs()) as i64 * 1000;
    let mut writer = call.writer();
    writer.array(others.len() * 2);
    for endpoint in others {
        for direction in ["to", "from"] {
            writer.map(6);
            field(&mut writer, "direction", direction);
            field(&mut writer, "node", &endpoint.name(view));
            writer.bulk(b"create-time");
            writer.integer(created);
            field(&mut writer, "events", "rw");
            for buffer in ["send-buffer-allocated", "send-buffer-used"] {
                writer.bulk(buffer.as_bytes());
                writer.integer(0);
            }
        }
    }
    Ok(Action::Replied)
}

fn info(call: &mut Call<'_>) -> CommandResult {
    let health = Health::of(call.view, call.server().slot_table());
    let state = if health.is_ok() { "ok" } else { "fail" };
    let text = [
        format!("cluster_state:{state}"),
        format!("cluster_slots_assigned:{}", health.assigned),
        format!("cluster_slots_ok:{}", health.reachable),
        format!("cluster_slots_pfail:{}", health.assigned - health.reachable),
        format!("cluster_slots_fail:{}", SLOTS - health.assigned),
        format!("cluster_known_nodes:{}", endpoints(call.view).len()),
        format!("cluster_size:{}", health.leaders),
        "cluster_current_epoch:1".to_owned(),
        "cluster_my_epoch:1".to_owned(),
    ];
    let text = text.join("\r\n") + "\r\n";
    call.reply_verbatim(&text)
}

fn keyslot(call: &mut Call<'_>) -> CommandResult {
    let slot = slot_of(call.args.at(2));
    call.reply_integer(i64::from(slot))
}

fn given_slot(call: &Call<'_>, wrong: CommandError) -> Result<u16, CommandError> {
    let given = call.integer(2)?;
    u16::try_from(given).ok().filter(|slot| *slot < SLOTS).ok_or(wrong)
}

fn countkeysinslot(call: &mut Call<'_>) -> CommandResult {
    let slot = given_slot(call, CommandError::BAD_COUNT_SLOT)?;
    let group = call.server().slot_table().group_of(slot);
    if remote_leader(call.view, group).is_some() {
        return call.reply_integer(0);
    }
    Ok(Action::Slot(slot, Op::Read(Query::SlotSize(slot).encode(call.now))))
}

fn getkeysinslot(call: &mut Call<'_>) -> CommandResult {
    call.integer(2)?;
    let limit = usize::try_from(call.integer(3)?).map_err(|_| CommandError::BAD_SLOT_KEYS)?;
    let slot = given_slot(call, CommandError::BAD_SLOT_KEYS)?;
    if limit == 0 || remote_leader(call.view, call.server().slot_table().group_of(slot)).is_some() {
        call.writer().array(0);
        return Ok(Action::Replied);
    }
    let (slot, pattern) = (Some(slot), b"*".to_vec());
    Ok(Action::KeyScan(KeyScan { slot, limit, ..KeyScan::matching(pattern, call.now) }))
}
