//! CLIENT: lists, names and closes client connections.

use super::connection::checked_name;
use super::session::{Replies, Session};
use super::{Action, Call, CommandError, CommandResult, SPECS, Spec};
use crate::resp::number::parse_i64;
use crate::spec::{ADMIN, Keys, LOADING, Meta, NO_QUEUE, NO_SCRIPT, STALE, tip};
use crate::state::{ClientActivity, ClientEntry, Port, Server};

pub(super) const COMMANDS: &[Spec] =
    &[Meta::new("client", -2, Keys::None, NO_SCRIPT | LOADING | STALE)
        .summary("Inspects and manages client connections.")
        .with_subcommands(CLIENT)];

const CLIENT: &[Spec] = &[
    Meta::sub("id", 2).summary("Returns this connection's ID.").run(client_id),
    Meta::sub("setname", 3)
        .docs("name", "Sets this connection's name.")
        .tips(&[tip::ALL_NODES, tip::ALL_SUCCEEDED])
        .run(client_setname),
    Meta::sub("getname", 2).summary("Returns this connection's name.").run(client_getname),
    Meta::sub("setinfo", 4)
        .docs("{LIB-NAME name | LIB-VER version}", "Records the client library's name or version.")
        .tips(&[tip::ALL_NODES, tip::ALL_SUCCEEDED])
        .run(client_setinfo),
    Meta::sub("list", -2)
        .with_flags(ADMIN)
        .docs("[TYPE type] [ID number ...]", "Lists this node's client connections.")
        .tips(&[tip::VARIES])
        .run(client_list),
    Meta::sub("info", 2)
        .summary("Describes this connection.")
        .tips(&[tip::VARIES])
        .run(client_info),
    Meta::sub("kill", -3)
        .with_flags(ADMIN)
        .docs(
            "[address] [ID number] [TYPE type] [USER username] [ADDR address] [LADDR address] \
             [MAXAGE seconds] [SKIPME yesno]",
            "Closes the client connections that match all filters.",
        )
        .run(client_kill),
    Meta::sub("no-evict", 3)
        .with_flags(ADMIN)
        .docs("{ON | OFF}", "Does nothing; accepted for compatibility.")
        .run(on_or_off),
    Meta::sub("no-touch", 3)
        .docs("{ON | OFF}", "Does nothing; key access times are not tracked.")
        .run(on_or_off),
    Meta::sub("reply", 3)
        .with_flags(NO_QUEUE)
        .docs("{ON | OFF | SKIP}", "Turns the replies to this connection's commands on or off.")
        .run(client_reply),
    Meta::sub("unblock", -3)
        .with_flags(ADMIN)
        .docs("client-id [TIMEOUT | ERROR]", "Ends the wait of a blocked client.")
        .run(super::unblock::client_unblock),
];

fn client_reply(call: &mut Call<'_>) -> CommandResult {
    call.session.replies = match call.session.replies {
        _ if call.is(2, "on") => Replies::On,
        _ if call.is(2, "off") => Replies::Off,
        _ if !call.is(2, "skip") => return Err(CommandError::SYNTAX),
        Replies::Off => Replies::Off,
        _ => Replies::SkipNext,
    };
    // The connection drops this reply unless they are on.
    call.status("OK")
}

pub(super) fn rename(call: &mut Call<'_>, name: &[u8]) {
    call.session.name = name.to_vec();
    let text = String::from_utf8_lossy(name).into_owned();
    call.session.note(|entry| entry.name = text);
}

fn client_id(call: &mut Call<'_>) -> CommandResult {
    let id = call.session.id as i64;
    call.reply_integer(id)
}

fn client_setname(call: &mut Call<'_>) -> CommandResult {
    let name = checked_name(call.args.at(2))?;
    rename(call, name);
    call.status("OK")
}

fn client_getname(call: &mut Call<'_>) -> CommandResult {
    let name = call.session.name.clone();
    call.writer().bulk_or_nil((!name.is_empty()).then_some(&name[..]));
    Ok(Action::Replied)
}

fn client_setinfo(call: &mut Call<'_>) -> CommandResult {
    let option = call.args.at(2);
    let value = checked_name(call.args.at(3)).map_err(|_| CommandError::bad_client_info(option))?;
    let text = String::from_utf8_lossy(value).into_owned();
    if call.is(2, "lib-name") {
        call.session.awaits_ready_check =
            call.session.port == Port::Standalone && text.starts_with("ioredis");
        call.session.note(|entry| entry.lib_name = text);
    } else if call.is(2, "lib-ver") {
        call.session.note(|entry| entry.lib_ver = text);
    } else {
        return Err(CommandError::unrecognised_client_option(call.args.at(2)));
    }
    call.status("OK")
}

/// Returns the name of a client's last command, as `get` or `client|list`.
fn last_command(activity: &ClientActivity) -> String {
    let spec = SPECS.get(activity.command.read() as usize);
    let Some(spec) = spec.filter(|_| activity.active_at.read() > 0) else { return "NULL".into() };
    match spec.subs.get(activity.subcommand.read() as usize) {
        Some(subcommand) => format!("{}|{}", spec.name, subcommand.name),
        None => spec.name.to_owned(),
    }
}

/// Redis's fixed buffers do not exist here, so `qbuf-free`, `rbs`, `rbp` and `obl` are 0.
fn buffers(ClientEntry { activity, stats, inbox, .. }: &ClientEntry) -> String {
    let [qbuf, argv, multi, unsent] =
        [&stats.input_bytes, &stats.request_bytes, &activity.multi_bytes, &stats.output_bytes]
            .map(engine::Counter::read);
    let (messages, message_bytes) = inbox.read();
    let omem = unsent + activity.queued_bytes.read() + message_bytes;
    let oll = activity.queued_replies.read() + messages;
    let events = if unsent > 0 { "rw" } else { "r" };
    format!(
        "qbuf={qbuf} qbuf-free=0 argv-mem={argv} multi-mem={multi} rbs=0 rbp=0 obl=0 oll={oll} \
         omem={omem} tot-mem={} events={events}",
        qbuf + argv + multi + omem
    )
}

fn line(server: &Server, id: u64, entry: &ClientEntry, now: u64) -> String {
    let ClientEntry { addr, name, lib_name, lib_ver, resp, since, activity, stats, .. } = entry;
    let (age, db) = (since.elapsed().as_secs(), entry.database.number());
    let (idle, user) = (entry.idle(now), String::from_utf8_lossy(&entry.user));
    let [sub, psub, ssub] = server.pubsub().subscriptions(id);
    let flags = if sub + psub + ssub > 0 { 'P' } else { 'N' };
    let flags = if server.pubsub().is_monitor(id) { 'O' } else { flags };
    let flags = if server.waiters().is_blocked(id) { 'b' } else { flags };
    let (multi, watch) = (activity.multi_commands.read() as i64 - 1, activity.watched_keys.read());
    let flags = if multi >= 0 { 'x' } else { flags };
    let laddr = stats.local_addr.map(|addr| addr.to_string()).unwrap_or_default();
    let (fd, buffers, cmd) = (stats.fd.unwrap_or(-1), buffers(entry), last_command(activity));
    let [net_in, net_out, commands] =
        [&stats.total_input_bytes, &stats.total_output_bytes, &activity.commands]
            .map(engine::Counter::read);
    format!(
        "id={id} addr={addr} laddr={laddr} fd={fd} name={name} age={age} idle={idle} \
         flags={flags} db={db} sub={sub} psub={psub} ssub={ssub} multi={multi} watch={watch} \
         {buffers} cmd={cmd} user={user} redir=-1 resp={resp} lib-name={lib_name} \
         lib-ver={lib_ver} tot-net-in={net_in} tot-net-out={net_out} tot-cmds={commands}\n"
    )
}

fn client_list(call: &mut Call<'_>) -> CommandResult {
    let mut only: Option<Vec<i64>> = None;
    let mut client_type = None;
    if call.args.len() == 4 && call.is(2, "type") {
        client_type = Some(ClientType::parse(call, 3)?);
    } else if call.args.len() >= 4 && call.is(2, "id") {
        let ids = call.args.from(3).map(parse_i64);
        only = Some(ids.collect::<Option<_>>().ok_or(CommandError::BAD_CLIENT_ID)?);
    } else if call.args.len() > 2 {
        return Err(CommandError::SYNTAX);
    }
    let now = call.now / 1000;
    let text: String = {
        let clients = call.server().clients();
        let wanted = |id: &u64| only.as_ref().is_none_or(|ids| ids.contains(&(*id as i64)));
        let shown =
            clients.iter().filter(|(id, _)| wanted(id) && has_type(call, **id, client_type));
        shown.map(|(id, entry)| line(call.server(), *id, entry, now)).collect()
    };
    call.reply_verbatim(&text)
}

fn client_info(call: &mut Call<'_>) -> CommandResult {
    let text = describe(call.session, b"", call.now / 1000);
    call.reply_verbatim(&text)
}

/// Returns the line of a session. That of a script has ID 0 and the name of its `caller`.
pub(super) fn describe(session: &Session, caller: &[u8], now: u64) -> String {
    let server = session.server();
    let listed = server.clients().get(&session.id).map(|it| line(server, session.id, it, now));
    listed.unwrap_or_else(|| line(server, 0, &session.new_entry(caller), now))
}

/// The value of a TYPE filter.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientType {
    Normal,
    PubSub,
    /// No client has this type.
    Replication,
}

impl ClientType {
    fn parse(call: &Call<'_>, word: usize) -> Result<Self, CommandError> {
        match &call.args.at(word).to_ascii_lowercase()[..] {
            b"normal" => Ok(Self::Normal),
            b"pubsub" => Ok(Self::PubSub),
            b"master" | b"replica" | b"slave" => Ok(Self::Replication),
            _ => Err(CommandError::unknown_client_type(call.args.at(word))),
        }
    }
}

fn has_type(call: &Call<'_>, id: u64, wanted: Option<ClientType>) -> bool {
    wanted.is_none_or(|wanted| match call.server().pubsub().is_subscriber(id) {
        true => wanted == ClientType::PubSub,
        false => wanted == ClientType::Normal,
    })
}

/// The filters of CLIENT KILL.
#[derive(Default)]
struct KillFilter {
    id: Option<u64>,
    addr: Option<String>,
    local_addr: Option<String>,
    user: Option<Vec<u8>>,
    /// The minimum connection age, in seconds.
    age: u64,
    client_type: Option<ClientType>,
    skip_me: bool,
}

fn kill_filter(call: &Call<'_>) -> Result<KillFilter, CommandError> {
    let text = |place| String::from_utf8_lossy(call.args.at(place)).into_owned();
    if call.args.len() == 3 {
        return Ok(KillFilter { addr: Some(text(2)), ..KillFilter::default() });
    }
    if call.args.len() % 2 == 1 {
        return Err(CommandError::SYNTAX);
    }
    let mut filter = KillFilter { skip_me: true, ..KillFilter::default() };
    for place in (2..call.args.len()).step_by(2) {
        let value = place + 1;
        if call.is(place, "id") {
            let id = call.integer(value).ok().and_then(|id| u64::try_from(id).ok());
            filter.id = Some(id.filter(|id| *id > 0).ok_or(CommandError::BAD_KILL_ID)?);
        } else if call.is(place, "type") {
            filter.client_type = Some(ClientType::parse(call, value)?);
        } else if call.is(place, "addr") {
            filter.addr = Some(text(value));
        } else if call.is(place, "laddr") {
            filter.local_addr = Some(text(value));
        } else if call.is(place, "user") {
            if call.server().users().get(call.args.at(value)).is_none() {
                return Err(CommandError::no_such_user(call.args.at(value)));
            }
            filter.user = Some(call.args.at(value).to_vec());
        } else if call.is(place, "maxage") {
            let age = call.integer(value).map_err(|_| CommandError::BAD_AGE)?;
            filter.age =
                u64::try_from(age).ok().filter(|age| *age > 0).ok_or(CommandError::NO_AGE)?;
        } else if call.is(place, "skipme") && (call.is(value, "yes") || call.is(value, "no")) {
            filter.skip_me = call.is(value, "yes");
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    Ok(filter)
}

fn client_kill(call: &mut Call<'_>) -> CommandResult {
    let KillFilter { id, addr, local_addr, user, age, client_type, skip_me } = kill_filter(call)?;
    let me = call.session.id;
    let has_local_addr = |entry: &ClientEntry, wanted: &str| {
        let known = [entry.stats.local_addr, call.server().listen_addr(call.view, entry.port)];
        known.into_iter().flatten().any(|addr| addr.to_string() == wanted)
    };
    let found: Vec<u64> = {
        let clients = call.server().clients();
        let matching = clients.iter().filter(|(other, entry)| {
            has_type(call, **other, client_type)
                && id.is_none_or(|id| id == **other)
                && addr.as_ref().is_none_or(|addr| *addr == entry.addr.to_string())
                && local_addr.as_ref().is_none_or(|addr| has_local_addr(entry, addr))
                && user.as_ref().is_none_or(|user| *user == entry.user)
                && entry.since.elapsed().as_secs() >= age
                && !(skip_me && **other == me)
        });
        matching.map(|(id, _)| *id).collect()
    };
    let others = found.iter().filter(|id| **id != me);
    others.for_each(|id| call.server().disconnect(*id));
    match (call.args.len(), found.len()) {
        (3, 0) => return Err(CommandError::NO_SUCH_CLIENT),
        (3, _) => call.writer().status("OK"),
        (_, count) => call.writer().integer(count as i64),
    }
    Ok(if found.contains(&me) { Action::Close } else { Action::Replied })
}

fn on_or_off(call: &mut Call<'_>) -> CommandResult {
    if !call.is(2, "on") && !call.is(2, "off") {
        return Err(CommandError::SYNTAX);
    }
    call.status("OK")
}
