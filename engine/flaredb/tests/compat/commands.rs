//! The log entries of every release keep their effects, and the last release's commands keep their
//! entries.

use std::fmt::Write;
use std::process::Command;
use std::{env, fs};

use bytes::Bytes;
use engine::{
    Admission, ApplyBatch, Entry, EvaluationBatch, GroupId, Index, LogId, Op, Replies,
    RequestError, StateMachine, Term,
};
use flaredb::resp::reply::{self, put_command};
use test_support::process::run;
use test_support::release::{FIFTH, FOURTH, SECOND, SIXTH, THIRD};

use crate::common::{Client, Host, settings, show};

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

/// Applies recorded entries to new groups, and compares their versions, the checksums of their
/// replies and the digests. Returns the number of digests.
fn replay(name: &str, lines: &[String]) -> usize {
    let mut groups = Host::new(2).groups;
    let (mut indexes, mut all_replies, mut digests) = ([0; 2], [Vec::new(), Vec::new()], 0);
    for (number, line) in (1..).zip(lines) {
        let words = Vec::from_iter(line.split_whitespace());
        let ["group", group, kind, .., value] = words[..] else { continue };
        let place = group.parse::<usize>().unwrap() - 1;
        let (kv, at) = (&mut groups[place], format!("{name}, line {number}"));
        match kind {
            "entry" => {
                let data = Bytes::from(hex::decode(value).unwrap());
                assert_eq!(format!("v{}", kv.command_version(&data)), words[3], "{at}");
                indexes[place] += 1;
                let entries = [Entry::command(LogId::new(Term(1), Index(indexes[place])), data)];
                let mut replies = Replies::default();
                kv.apply(&mut ApplyBatch::new(&entries, &mut replies));
                let completed = replies.completed().iter().flat_map(|(_, reply)| reply).flatten();
                all_replies[place].extend(replies.reply(0).iter().chain(completed));
            }
            "replies" => {
                let sum = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI).checksum(&all_replies[place]);
                assert_eq!(format!("{sum:08x}"), value, "{at}");
            }
            "digest" => {
                assert_eq!(format!("{:016x}", kv.digest()), value, "{at}");
                digests += 1;
            }
            _ => assert_eq!(kind, "query", "{at}"),
        }
    }
    digests
}

#[test]
fn the_entries_of_every_release_keep_their_effects() {
    for release in [SECOND, THIRD, FOURTH, FIFTH, SIXTH] {
        assert!(replay(&format!("{release:?}"), &release.lines("entries.txt")) > 100);
    }
}

/// These logs have the transactions, the mail and the work limits of versions 5 to 13.
#[test]
fn forms_that_are_no_longer_written_keep_their_effects_and_replies() {
    let text = run(Command::new("gzip").args(["-dc", "tests/compat/earlier-forms.txt.gz"]));
    let lines = Vec::from_iter(text.lines().map(str::to_owned));
    let logs = lines.chunk_by(|_, line| line.starts_with(' '));
    assert_eq!(Vec::from_iter(logs.map(|log| replay(&log[0], log))), [2; 6]);
}

/// In `entries.txt`, each command is followed by its indented transcript. The commands from the
/// first `SELECT` on use the standalone port. `RECORD_ENTRIES=1` rewrites the transcripts, which is
/// valid only in a checkout of that release.
#[test]
fn the_commands_of_the_last_release_keep_their_entries_and_replies() {
    let is_recording = env::var_os("RECORD_ENTRIES").is_some();
    // Some entries contain this setting, so it has the release's default.
    let mut host = Host::with(flaredb::Settings { value_bytes_max: 16 << 20, ..settings(2) });
    host.groups = [1, 2].map(|id| host.server.state_machine_with_scripts(GroupId(id), 7)).into();
    let mut client = host.connect();
    let mut standalone = Some(host.connect_standalone());
    let mut recorded = String::new();
    for expected in SIXTH.lines("entries.txt").chunk_by(|_, line| line.starts_with(' ')) {
        client = standalone.take_if(|_| expected[0].starts_with("SELECT ")).unwrap_or(client);
        let transcript = transcribe(&mut host, &mut client, &expected[0]);
        if !is_recording {
            // A page of SCAN may end anywhere, so only its first query is fixed.
            let fixed = if expected[0].starts_with("SCAN ") { 2 } else { expected.len() + 1 };
            let expected = &expected[..fixed.min(expected.len())];
            assert_eq!(Vec::from_iter(transcript.lines().take(fixed)), expected);
        }
        recorded += &transcript;
    }
    if is_recording {
        fs::write(SIXTH.path("entries.txt"), recorded).unwrap();
    }
}
