//! Both sides of the handshake refuse a peer of a release before 0.1.4.

use super::*;

/// The feature bits and FlareDB's command version of each earlier release.
const EARLIER: [(u32, u8); 5] = [(0x7, 1), (0x5F, 5), (0x25F, 13), (0xA25F, 14), (0xA7DF, 15)];

/// Returns a node with a UUID, which requires FlareDB's command version of 0.1.4.
fn current(node: &Node) -> Node {
    let hello = Hello { command_version: 16, ..node.hello };
    let settings = Settings::new(hello, 1, Vec::new()).oldest_command_version(16);
    let identity = ClusterIdentity::new(settings, node.identity.state(), node.runs.clone());
    Node {
        hello,
        runs: node.runs.clone(),
        identity,
        has_secret: false,
        authenticated: <_>::default(),
    }
}

fn assert_names_the_remedy(error: HandshakeError) {
    let text = error.to_string();
    assert!(text.contains("start all nodes with this release"), "{text}");
    assert!(text.contains("node by node to 0.1.4 first") && !error.is_pending(), "{text}");
}

#[test]
fn the_bits_of_the_floor_are_those_that_release_0_1_4_sends() {
    assert_eq!((BASE_FEATURES, ENGINE_FEATURES), (0x8385, 0xA7DF));
}

#[test]
fn an_acceptor_refuses_each_earlier_release_before_it_sends_anything() {
    let node = current(&cluster(10)[1]);
    for (features, command_version) in EARLIER {
        let theirs = Hello { features, command_version, ..hello(1, 10) };
        let (mut acceptor, mut out) =
            (Acceptor::new(node.identity.clone(), theirs, Channel::Plaintext).unwrap(), Vec::new());
        assert_names_the_remedy(acceptor.on_bytes(&mut BytesMut::new(), &mut out).unwrap_err());
        assert_eq!(out, []);
    }
}

#[test]
fn a_dialer_refuses_each_release_without_credentials() {
    let node = current(&cluster(10)[0]);
    for (features, command_version) in &EARLIER[..4] {
        let (session, mut reply) = (Session::dial(node.hello, NodeId(2)), Vec::new());
        let mut dialer = Dialer::new(
            node.identity.clone(),
            session,
            NodeId(2),
            Channel::Plaintext,
            &mut Vec::new(),
        );
        let (features, command_version) = (*features, *command_version);
        encode_hello(&Hello { features, command_version, ..hello(2, 11) }, &mut reply);
        let dialed = dialer.on_bytes(&mut reply[..].into(), &mut Vec::new());
        assert_names_the_remedy(dialed.unwrap_err());
    }
}

#[test]
fn a_dialer_refuses_a_member_whose_command_version_is_below_the_floor() {
    let [one, mut two, _] = cluster(10);
    two.hello.command_version = 15;
    let refusal = HandshakeError::OldRelease { missing: 0, command_version: 15 };
    assert_eq!(current(&one).dial(&two)[0], Err(refusal));
    assert_eq!(current(&one).dial(&current(&two)), [Ok(()); 2]);
}
