//! Released commands keep their log entries, their effects and their descriptions.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::net::SocketAddr;
use std::{env, fs};

use bytes::Bytes;
use engine::{Admission, EvaluationBatch, GroupId, Op, RequestError, StateMachine};
use flaredb::Settings;
use flaredb::resp::reply::{self, put_command};
use serde_json::Value;
use test_support::release::{FIFTH, FOURTH, Release, SECOND, SIXTH, THIRD};
use test_support::resp::connect;

use crate::common::{Client, Host, OTHER, settings, show};
use crate::support::released::to_json;

/// Queries whose reply has changed on purpose since the second release.
const CHANGED_SINCE_SECOND: &[&str] = &[
    // Scripts may call them.
    "COMMAND INFO wait",
    "COMMAND INFO waitaof",
    // The subcommands concern every node.
    "COMMAND DOCS script",
    // XINFO describes its subcommands, and the trimming options concern consumer groups.
    "COMMAND INFO xinfo",
    "COMMAND DOCS xinfo",
    "COMMAND DOCS xadd",
    "COMMAND DOCS xtrim",
    // CLIENT has the subcommand REPLY.
    "COMMAND INFO client",
    "COMMAND DOCS client",
    // There are several databases.
    "COMMAND DOCS flushdb",
    "COMMAND DOCS move",
    "COMMAND DOCS select",
    // The role depends on the port.
    "COMMAND DOCS role",
];

/// The same since the third release.
const CHANGED_SINCE_THIRD: &[&str] = &["COMMAND DOCS role"];

/// The same since the fourth release. SENTINEL has the subcommand CKQUORUM.
const CHANGED_SINCE_FOURTH: &[&str] =
    &["COMMAND DOCS role", "COMMAND DOCS sentinel", "COMMAND INFO sentinel"];

/// The same since the fifth release.
const CHANGED_SINCE_FIFTH: &[&str] = CHANGED_SINCE_FOURTH;

/// The second release had no users, so its ACL categories are not binding.
fn remove_categories(info: &mut Value) {
    info[6] = Value::Null;
    info[9].as_array_mut().unwrap().iter_mut().for_each(remove_categories);
}

/// Asserts that `COMMAND INFO` and `COMMAND DOCS` describe each command as the releases did.
pub(crate) fn assert_descriptions_are_kept(node: SocketAddr) {
    assert_descriptions(node, SECOND, CHANGED_SINCE_SECOND);
    assert_descriptions(node, THIRD, CHANGED_SINCE_THIRD);
    assert_descriptions(node, FOURTH, CHANGED_SINCE_FOURTH);
    assert_descriptions(node, FIFTH, CHANGED_SINCE_FIFTH);
}

fn assert_descriptions(node: SocketAddr, release: Release, changed: &[&str]) {
    let mut connection = connect(node);
    for line in release.lines("command-replies.jsonl") {
        let (query, mut expected): (String, Value) = serde_json::from_str(&line).unwrap();
        let mut reply = to_json(&connection.call(&Vec::from_iter(query.split(' '))).unwrap());
        if release == SECOND && query.starts_with("COMMAND INFO ") {
            [&mut reply[0], &mut expected[0]].into_iter().for_each(remove_categories);
        }
        assert_eq!(reply != expected, changed.contains(&&*query), "{query}:\n{reply}\n{expected}");
    }
}

/// Replaces a script's request with its effects, as a leader does before it proposes them.
fn evaluate(host: &mut Host, group: GroupId, write: &mut Bytes) {
    let kv = &mut host.groups[group.0 as usize - 1];
    if kv.admit(&Op::Write(write.clone()), host.unix_ms) == Admission::default().evaluate() {
        let mut writes = std::iter::once(&*write);
        let mut batch = EvaluationBatch::new(&mut writes, &host.view, host.unix_ms, 4 << 20);
        kv.evaluate(&mut batch);
        *write = batch.into_replacements().remove(0).unwrap();
    }
}

/// Whether a write has the operation of `FLARE.ONCE`, perhaps inside another request.
fn has_session(write: &[u8]) -> bool {
    const HEADER_BYTES: usize = 10;
    let operands = &write[HEADER_BYTES..];
    match write[1] {
        17 => true,
        // A transaction across slots: a varint length and the kind of step precede the request.
        28 => has_session(&operands[operands.iter().position(|byte| *byte < 0x80).unwrap() + 2..]),
        // A request with scripts: an ID and a short key precede it.
        255 => has_session(&operands[9 + usize::from(operands[8])..]),
        _ => false,
    }
}

/// Decodes an argument, which is hexadecimal if it starts with `0x`.
fn decode_word(word: &str) -> Vec<u8> {
    let Some(hex) = word.strip_prefix("0x") else { return word.into() };
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

/// Runs a command. Describes its queries, its log entries with their command versions, its reply,
/// and the digests of the groups that it changed.
fn transcribe(host: &mut Host, client: &mut Client, command: &str) -> String {
    let hex = |bytes: &[u8]| String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
    let logged = Vec::from_iter(host.logs.iter().map(Vec::len));
    let (mut text, mut bytes) = (format!("{command}\n"), Vec::new());
    let words = Vec::from_iter(command.split(' ').map(decode_word));
    put_command(&mut bytes, &Vec::from_iter(words.iter().map(Vec::as_slice)));
    host.unix_ms += 1;
    client.feed(host, &bytes);
    while let Some((group, op, ticket)) = client.requests.front_mut() {
        match op {
            // After this refusal the node sends the released entry, without its own session.
            Op::Write(write) if has_session(write) && !command.starts_with("FLARE.ONCE") => {
                let ticket = *ticket;
                client.requests.pop_front();
                client.settle(host, ticket, Err(RequestError::TooLarge));
                continue;
            }
            Op::Read(query) => writeln!(text, "  group {group} query {}", hex(query)).unwrap(),
            Op::Write(write) => evaluate(host, *group, write),
            other => panic!("{command}: unexpected request: {other:?}"),
        }
        client.step(host);
    }
    for (group, ((log, kv), from)) in (1..).zip(host.logs.iter().zip(&host.groups).zip(logged)) {
        for (_, entry) in &log[from..] {
            let version = kv.command_version(entry);
            writeln!(text, "  group {group} entry v{version} {}", hex(entry)).unwrap();
        }
        if log.len() > from {
            writeln!(text, "  group {group} digest {:016x}", kv.digest()).unwrap();
        }
    }
    let (reply, _) = reply::Reply::parse(&client.send(host, b"")).unwrap().unwrap();
    text + &format!("  reply {}\n", show(&reply).escape_debug().to_string().replace("\\'", "'"))
}

/// Releases before 0.1.3 put a script's start time and ID into its queries for excerpts, to order
/// the turns of scripts. The lock queue has replaced those turns, so both fields are now zero.
fn without_turn(line: &str) -> String {
    // The length and the header of such a query, for a key of one byte.
    let header = "011d000000000000000001";
    match line.split_once(&format!("21{header}")).filter(|_| line.contains(" query ")) {
        Some((before, rest)) => format!("{before}13{header}{}0000{}", &rest[..2], &rest[34..]),
        None => line.to_owned(),
    }
}

/// In `entries.txt`, each command is followed by its indented transcript. The commands from the
/// first `SELECT` on use the standalone port.
///
/// `RECORD_ENTRIES=N` rewrites the transcripts of the release with command version `N`, which is
/// valid only in a checkout of that release.
fn assert_entries_are_kept(release: Release, command_version: u8) {
    let is_recording = env::var("RECORD_ENTRIES") == Ok(command_version.to_string());
    // Some entries contain this setting, so it has the release's default.
    let value_bytes_max = if release.is_at_least(FOURTH) { 16 << 20 } else { 1 << 20 };
    let mut host = Host::with(Settings { value_bytes_max, ..settings(2) });
    host.groups = [1, 2].map(|id| host.server.state_machine_with_scripts(GroupId(id), 7)).into();
    host.view.note_command_version(OTHER, command_version);
    let mut client = host.connect();
    let mut standalone = Some(host.connect_standalone());
    let lines = release.lines("entries.txt");
    let mut recorded = String::new();
    for expected in lines.chunk_by(|_, line| line.starts_with(' ')) {
        client = standalone.take_if(|_| expected[0].starts_with("SELECT ")).unwrap_or(client);
        let transcript = transcribe(&mut host, &mut client, &expected[0]);
        if !is_recording {
            // A page of SCAN may end anywhere, so only its first query is fixed.
            let fixed = if expected[0].starts_with("SCAN ") { 2 } else { usize::MAX };
            let expected = Vec::from_iter(expected.iter().take(fixed).map(|it| without_turn(it)));
            assert_eq!(Vec::from_iter(transcript.lines().take(fixed)), expected);
        }
        recorded += &transcript;
    }
    if is_recording {
        fs::write(release.path("entries.txt"), recorded).unwrap();
    }
}

#[test]
fn released_commands_keep_their_entries_and_effects() {
    assert_entries_are_kept(SECOND, 5);
    assert_entries_are_kept(THIRD, 13);
    assert_entries_are_kept(FOURTH, 14);
    assert_entries_are_kept(FIFTH, 15);
    assert_entries_are_kept(SIXTH, 16);
}

#[test]
fn every_released_data_command_has_a_recorded_entry() {
    [SECOND, THIRD, FOURTH, FIFTH].into_iter().for_each(assert_entries_are_complete);
}

fn assert_entries_are_complete(release: Release) {
    let lines = release.lines("entries.txt");
    let name = |line: &String| line.split(' ').next().unwrap().to_lowercase();
    let recorded = BTreeSet::from_iter(lines.iter().map(name));
    let mut missing = Vec::new();
    for line in release.lines("command-replies.jsonl") {
        let (query, reply): (String, Value) = serde_json::from_str(&line).unwrap();
        let Some(name) = query.strip_prefix("COMMAND INFO ") else { continue };
        let flags = reply[0][2].as_array().unwrap();
        let is_data = flags.iter().any(|flag| flag == "write" || flag == "readonly");
        missing.extend((is_data && !recorded.contains(name)).then(|| name.to_owned()));
    }
    assert_eq!(missing, [""; 0], "{release:?}");
}
