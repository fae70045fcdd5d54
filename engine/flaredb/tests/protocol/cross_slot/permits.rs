//! Requests that wait on their node before they may queue for locks.

use engine::{GroupId, Protocol, ProtocolContext};

use super::blocking::replies;
use super::resend::send;
use super::two_groups;
use crate::common::{Client, Host, NODE};

const OVERLOADED: &str = "-OVERLOADED retry_after_ms=50 reason=requests ";

/// Returns the clients that have the permits of `foo`.
fn occupy(host: &mut Host) -> [Client; 4] {
    [0, 1, 2, 3].map(|number| send(host, &format!("COPY {{bar}}{number} foo")))
}

/// Wakes a connection whose input is closed. Returns whether it still waits for a permit or batch.
pub(super) fn waits_while_closed(host: &mut Host, client: &mut Client, elapsed_ms: u64) -> bool {
    host.unix_ms += elapsed_ms;
    let (output, closed, mut requests) = (&mut client.output, &mut false, Vec::new());
    let context = ProtocolContext::new(output, &mut requests, closed, &host.view, host.unix_ms);
    client.protocol.on_wake(&mut context.with_input_closed(true));
    client.requests.extend(requests);
    client.protocol.has_delegated_write()
}

#[test]
fn a_half_closed_client_is_served_unless_its_key_is_overloaded() {
    let (mut host, _) = two_groups();
    let [mut running, _second, _third, _fourth] = occupy(&mut host);
    let mut client = send(&mut host, "MSETNX bar 1 foo 1");
    assert!(waits_while_closed(&mut host, &mut client, 500));
    assert_eq!(replies(&mut host, &mut running), ":0 ");
    assert!(!waits_while_closed(&mut host, &mut client, 499));
    assert_eq!(replies(&mut host, &mut client), ":1 ");
}

#[test]
fn a_wait_for_a_permit_ends_in_overloaded_after_5_seconds() {
    let (mut host, mut other) = two_groups();
    let _running = occupy(&mut host);
    let mut waiting = send(&mut host, "MSETNX bar 1 foo 1\r\nSET bar 2");
    assert_eq!(other.text(&mut host, "MSETNX a 1 b 1"), ":1");
    host.unix_ms += 4999;
    assert_eq!(replies(&mut host, &mut waiting), "");
    host.unix_ms += 1;
    assert_eq!(replies(&mut host, &mut waiting), OVERLOADED.repeat(2));
    assert_eq!(other.text(&mut host, "EXISTS foo bar"), ":0");
}

#[test]
fn a_request_is_dropped_with_its_client_and_the_newest_goes_next() {
    let (mut host, _) = two_groups();
    let [mut running, _second, _third, _fourth] = occupy(&mut host);
    let [mut leaving, mut older, mut newest] =
        [1, 2, 3].map(|number| send(&mut host, &format!("MSETNX {{bar}}n{number} 1 foo 1")));
    assert!(waits_while_closed(&mut host, &mut leaving, 999));
    assert!(!waits_while_closed(&mut host, &mut leaving, 1));
    assert!(leaving.requests.is_empty());
    // The key is now known to be overloaded.
    let mut impatient = send(&mut host, "MSETNX bar 1 foo 1");
    assert!(waits_while_closed(&mut host, &mut impatient, 99));
    assert!(!waits_while_closed(&mut host, &mut impatient, 1));
    assert_eq!(replies(&mut host, &mut leaving), OVERLOADED);
    assert_eq!(replies(&mut host, &mut running), ":0 ");
    assert_eq!(replies(&mut host, &mut older), "");
    assert_eq!(replies(&mut host, &mut newest), ":1 ");
    assert_eq!(replies(&mut host, &mut older), ":0 ");
}

#[test]
fn a_blocking_command_waits_for_its_permit_until_5_seconds_after_its_timeout() {
    let (mut host, mut other) = two_groups();
    assert_eq!(other.text(&mut host, "RPUSH foo x"), ":1");
    let _running = occupy(&mut host);
    let mut client = send(&mut host, "BLMOVE foo bar LEFT LEFT 1");
    assert_eq!(replies(&mut host, &mut client), "");
    host.unix_ms += 7000;
    assert_eq!(replies(&mut host, &mut client), OVERLOADED);
    assert_eq!(other.text(&mut host, "LLEN foo"), ":1");
}

#[test]
fn requests_that_arrive_during_an_election_have_permits_of_their_own() {
    let (mut host, mut other) = two_groups();
    host.view.note_leader(GroupId(1), None);
    let [mut running, _second, _third, _fourth] = occupy(&mut host);
    let mut waiting = send(&mut host, "MSETNX bar 1 foo 1");
    assert!(waiting.requests.is_empty());
    host.view.note_leader(GroupId(1), Some(NODE));
    assert_eq!(other.text(&mut host, "MSETNX bar 2 foo 2"), ":1");
    assert_eq!(replies(&mut host, &mut waiting), "");
    assert_eq!(replies(&mut host, &mut running), ":0 ");
    assert_eq!(replies(&mut host, &mut waiting), ":0 ");
}

#[test]
fn a_wait_for_a_permit_ends_in_clusterdown_if_a_group_still_has_no_leader() {
    for (leader, error) in [(None, "-CLUSTERDOWN"), (Some(NODE), OVERLOADED)] {
        let (mut host, _) = two_groups();
        host.view.note_leader(GroupId(1), None);
        let _running = occupy(&mut host);
        let mut waiting = send(&mut host, "MSETNX bar 1 foo 1");
        host.view.note_leader(GroupId(1), leader);
        host.unix_ms += 5000;
        let reply = replies(&mut host, &mut waiting);
        assert!(reply.starts_with(error), "{reply}");
    }
}
