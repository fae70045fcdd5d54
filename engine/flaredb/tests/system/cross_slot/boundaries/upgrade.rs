//! The lower limits that apply while another node runs an earlier release.

use super::{MIB, Session};
use crate::common::OTHER;

/// The command versions of the releases.
const D040C65: u8 = 5;
const RELEASE_0_1_1: u8 = 13;

fn with_peer(version: u8) -> Session {
    let session = Session::with_scripts(2, 16 * MIB);
    session.0.view.note_command_version(OTHER, version);
    session
}

#[test]
fn a_script_copies_4_mib_and_50000_elements() {
    let (mut session, script) = (with_peer(D040C65), r#"EVAL "return 1" 2 a b"#);
    let strings = format!("FLUSHALL; SETRANGE a 2097151 x; SETRANGE b # x; {script}");
    session.check_between(&strings, [2 * MIB - 99, 2 * MIB], "exceed 4 MiB");
    session.run("FLUSHALL");
    // The commands that rebuild the list count too.
    session.fill("RPUSH a", "e", 50_001);
    session.check_between(&format!("LTRIM a 0 #; {script}"), [49_800, 50_000], "50000 elements");
}

#[test]
fn a_transaction_stops_reading_after_4_mib() {
    let mut session = with_peer(D040C65);
    session.run("SETRANGE a 2097151 x");
    let commands = "MULTI; GET a; GETRANGE a 0 #; STRLEN a; INCR {a}n; EXEC";
    session.check_between(commands, [2 * MIB - 99, 2 * MIB], "longer than 4 MiB");
    assert_eq!(session.text("GET {a}n"), "'2'");
}

#[test]
fn copy_takes_16_mib_or_65536_fields() {
    let mut session = with_peer(RELEASE_0_1_1);
    session.fill("HSET a", "# v", 65_537);
    session.check_between("HDEL a #; COPY a {a}to", [65_536, 65_537], "65536 fields");
    for (bytes, expected) in [(MIB + 1, "16 MiB"), (MIB - 1024, ":1")] {
        let element = vec![b'x'; bytes];
        session.run("DEL b");
        (0..16).for_each(|_| drop(session.1.raw(&mut session.0, &[b"RPUSH", b"b", &element])));
        assert!(session.text("COPY b {b}to").contains(expected), "{bytes}");
    }
}

#[test]
fn groups_copy_4_mib_and_reply_with_12_mib() {
    let mut session = with_peer(RELEASE_0_1_1);
    session.run("SETRANGE a 2097151 x");
    let copies = "DEL d; SETRANGE d # x; MULTI; COPY a b; COPY d c; EXEC";
    session.check_between(copies, [2 * MIB - 99, 2 * MIB], "exceed 4 MiB");
    let reads = format!("MULTI; SET b 1; {}GETRANGE a 0 #; EXEC", "GET a; ".repeat(5));
    session.check_between(&reads, [2 * MIB - 999, 2 * MIB], "exceed 12 MiB");
}
