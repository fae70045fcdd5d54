//! TLS between two in-memory endpoints: authentication, data integrity and certificate checks.

use rustls::pki_types::UnixTime;
use test_support::certs::Authority;

use super::renewal::{CertificateError, Chain};
use super::*;

/// The TLS configuration of a node whose certificate has this name.
fn tls(name: &str, signed_by: &Authority, trusts: &Authority) -> Tls {
    let [cert, key] = signed_by.sign(&[name]);
    Tls::new(cert.as_bytes(), key.as_bytes(), trusts.pem().as_bytes(), "example").unwrap()
}

/// Runs the handshake, sends each side's bytes, and returns the plaintext that each received.
fn exchange(
    (a, from_a): (&mut Secure, &[u8]),
    (b, from_b): (&mut Secure, &[u8]),
) -> Result<(BytesMut, BytesMut), TlsError> {
    let (mut at_a, mut at_b) = (BytesMut::new(), BytesMut::new());
    let (mut from_a, mut from_b) = (from_a, from_b);
    for _ in 0..20 {
        let mut wire = Vec::new();
        a.seal(std::mem::take(&mut from_a), &mut wire).unwrap();
        // Split the bytes regardless of record boundaries.
        for part in wire.chunks(777) {
            b.open(part, &mut at_b)?;
        }
        let mut wire = Vec::new();
        b.seal(std::mem::take(&mut from_b), &mut wire).unwrap();
        for part in wire.chunks(13) {
            a.open(part, &mut at_a)?;
        }
    }
    Ok((at_a, at_b))
}

#[test]
fn data_round_trips_and_corruption_is_detected() {
    let ca = Authority::new();
    let (one, two) = (tls("node-1.example", &ca, &ca), tls("node-2.example", &ca, &ca));
    let (mut dialer, mut acceptor) = (one.dial(NodeId(2)).unwrap(), two.accept().unwrap());
    let long: Vec<u8> = (0..3_000_000u32).map(|n| (n / 7) as u8).collect();
    let (reply, got) = exchange((&mut dialer, &long), (&mut acceptor, b"short")).unwrap();
    assert!(got == long, "{} bytes came", got.len());
    assert_eq!(&reply[..], b"short");
    assert!(acceptor.speaks_for(NodeId(1)) && dialer.speaks_for(NodeId(2)));
    assert!(!acceptor.speaks_for(NodeId(2)) && !acceptor.speaks_for(NodeId(11)));
    // A flipped bit is detected.
    let mut wire = Vec::new();
    dialer.seal(b"more", &mut wire).unwrap();
    wire[9] ^= 1;
    let error = acceptor.open(&wire, &mut BytesMut::new()).unwrap_err();
    assert!(matches!(error, TlsError::Refused(_)), "{error}");
}

#[test]
fn a_wrong_name_or_ca_is_rejected() {
    let (ca, other) = (Authority::new(), Authority::new());
    let good = tls("node-1.example", &ca, &ca);
    let cases = [
        ("another node", tls("node-3.example", &ca, &ca)),
        ("another cluster", tls("node-2.elsewhere", &ca, &ca)),
        ("another authority", tls("node-2.example", &other, &ca)),
        ("who believes another", tls("node-2.example", &ca, &other)),
    ];
    for (what, tls) in cases {
        let (mut dialer, mut acceptor) = (good.dial(NodeId(2)).unwrap(), tls.accept().unwrap());
        let error = exchange((&mut dialer, b"x"), (&mut acceptor, b"y")).unwrap_err();
        println!("{what}: {error}");
        assert!(matches!(error, TlsError::Refused(_)), "{what}: {error}");
    }
    // The acceptor also checks the dialer's certificate: its CA, and the node it is valid for.
    let bad = tls("node-3.example", &other, &ca);
    let two = tls("node-2.example", &ca, &ca);
    let (mut dialer, mut acceptor) = (bad.dial(NodeId(2)).unwrap(), two.accept().unwrap());
    assert!(exchange((&mut dialer, b"x"), (&mut acceptor, b"y")).is_err());
    let other_cluster = tls("node-3.elsewhere", &ca, &ca);
    let (mut dialer, mut acceptor) =
        (other_cluster.dial(NodeId(2)).unwrap(), two.accept().unwrap());
    exchange((&mut dialer, b"x"), (&mut acceptor, b"y")).unwrap();
    assert!(!acceptor.speaks_for(NodeId(3)) && !acceptor.speaks_for(NodeId(1)));
}

#[test]
fn plain_bytes_and_garbage_are_refused() {
    let ca = Authority::new();
    let two = tls("node-2.example", &ca, &ca);
    for bytes in [&b"FLRHELLO"[..], &[0; 64], &[0xff; 5000], b"GET / HTTP/1.1\r\n\r\n"] {
        let mut acceptor = two.accept().unwrap();
        let mut plain = BytesMut::new();
        assert!(acceptor.open(bytes, &mut plain).is_err(), "{bytes:?}");
        assert!(plain.is_empty());
    }
}

#[test]
fn a_client_trusts_the_dialed_address_or_a_configured_name() {
    let ca = Authority::new();
    let node = |name: &str| {
        let [cert, key] = ca.sign(&[name]);
        let config = server_config(cert.as_bytes(), key.as_bytes(), None, &TLS13_ONLY).unwrap();
        ClientTls { config: Current::new(config, None), has_ca: false }
    };
    let (by_address, by_name) = (node("10.0.0.2"), node("node-2.example"));
    let reaches = |names: &[&str], authority: &Authority, node: &ClientTls| {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let client = NodeTls::new(authority.pem().as_bytes(), None, &names).unwrap();
        let mut dialer = client.dial([10, 0, 0, 2].into()).unwrap();
        exchange((&mut dialer, b"secret"), (&mut node.accept().unwrap(), b"")).map(|(_, got)| got)
    };
    assert_eq!(reaches(&[], &ca, &by_address).unwrap(), "secret");
    assert_eq!(reaches(&["node-1.example", "node-2.example"], &ca, &by_name).unwrap(), "secret");
    let error = reaches(&[], &ca, &by_name).unwrap_err().to_string();
    assert!(error.contains("node-2.example"), "it says whose certificate it is: {error}");
    assert!(reaches(&["node-1.example"], &ca, &by_name).is_err());
    assert!(reaches(&[], &Authority::new(), &by_address).is_err());
    let accepts = |names: &[String], default: &str, node: &ClientTls| {
        let client = NodeTls::new(ca.pem().as_bytes(), None, names).unwrap();
        let client = client.with_default_names(&[default.to_owned()]);
        let mut dialer = client.dial([10, 0, 0, 2].into()).unwrap();
        exchange((&mut dialer, b"secret"), (&mut node.accept().unwrap(), b"")).is_ok()
    };
    assert!(accepts(&[], "node-2.example", &by_name));
    assert!(accepts(&[], "node-2.example", &by_address));
    assert!(!accepts(&[], "node-1.example", &by_name));
    assert!(!accepts(&["node-1.example".to_owned()], "node-2.example", &by_name));
    let error = NodeTls::new(ca.pem().as_bytes(), None, &["no name".to_owned()]).unwrap_err();
    assert!(error.to_string().contains("`no name`"), "{error}");
}

#[test]
fn invalid_configurations_name_the_cause() {
    let ca = Authority::new();
    let [cert, own] = ca.sign(&["node-1.example"]);
    let [_, foreign] = ca.sign(&["node-1.example"]);
    let make = |cert: &str, key: &str, ca: &str, domain: &str| {
        Tls::new(cert.as_bytes(), key.as_bytes(), ca.as_bytes(), domain).unwrap_err().to_string()
    };
    assert!(make("", &own, ca.pem(), "example").contains("certificate"));
    assert!(make(&cert, &cert, ca.pem(), "example").contains("key"));
    assert!(make(&cert, &own, "-----BEGIN", "example").contains("certificate"));
    assert!(make(&cert, &foreign, ca.pem(), "example").contains("invalid TLS certificate or key"));
    assert!(make(&cert, &own, ca.pem(), "not a name").contains("domain"));
}

fn chain([cert, _key]: [String; 2]) -> Chain {
    Chain::from_pem(cert.as_bytes()).unwrap()
}

#[track_caller]
fn assert_refused(checked: Result<(), CertificateError>, cause: &str) {
    let error = checked.unwrap_err().to_string();
    assert!(error.contains(cause), "{error}");
}

#[test]
fn a_peer_certificate_needs_its_dates_name_and_ca() {
    let (ca, other, names) = (Authority::new(), Authority::new(), ["node-1.example"]);
    let own = name_of(NodeId(1), "example");
    let check =
        |new| chain(new).check_for_peers(ca.pem().as_bytes(), own.as_ref(), UnixTime::now());
    assert_eq!(check(ca.sign(&names)), Ok(()));
    assert_refused(check(ca.sign_for_years(&names, 2000..2001)), "expired at 2001-01-01");
    assert_refused(check(ca.sign_for_years(&names, 3000..3001)), "not valid before 3000-01-01");
    assert_refused(check(ca.sign(&["node-2.example"])), "not valid for `node-1.example`");
    assert_refused(check(other.sign(&names)), "the configured `ca`");
}

#[test]
fn a_certificate_for_clients_keeps_the_names_and_issuer_of_the_one_in_use() {
    let (ca, other, unrelated) = (Authority::new(), Authority::new(), Authority::new());
    let names = ["db.example.org", "*.db.example.org", "10.0.0.1", "fd00::1"];
    let in_use = chain(ca.sign(&names));
    let check = |new, trusted: Option<&Authority>| {
        let trusted = trusted.map(|authority| authority.pem().as_bytes());
        chain(new).check_for_clients(Some(&in_use), trusted, UnixTime::now())
    };
    for trusted in [None, Some(&ca), Some(&unrelated)] {
        assert_eq!(check(ca.sign(&[&names[..], &["more"]].concat()), trusted), Ok(()));
        assert_refused(check(ca.sign_for_years(&names, 2000..2001), trusted), "expired");
        for dropped in names {
            let kept = Vec::from_iter(names.into_iter().filter(|name| *name != dropped));
            assert_refused(check(ca.sign(&kept), trusted), &format!("`{dropped}`"));
        }
    }
    assert_refused(check(other.sign(&names), None), "another issuer");
    assert_refused(check(other.sign(&names), Some(&unrelated)), "another issuer");
    assert_refused(check(other.sign(&names), Some(&ca)), "the configured `ca`");
    assert_eq!(check(other.sign(&names), Some(&other)), Ok(()));

    let full = chain([ca.sign(&names)[0].clone() + &other.sign(&["ca"])[0], String::new()]);
    let leaf = chain(ca.sign(&names));
    assert_refused(leaf.check_for_clients(Some(&full), None, UnixTime::now()), "intermediate");

    let expired = chain(ca.sign_for_years(&names, 2000..2001));
    let new = chain(other.sign(&["elsewhere"]));
    assert_eq!(new.check_for_clients(Some(&expired), None, UnixTime::now()), Ok(()));
}

#[test]
fn a_self_signed_certificate_is_its_own_ca_until_it_expires() {
    let accepts = |years| {
        let [cert, key] = Authority::self_signed(&["10.0.0.2"], years);
        let marked = |pem: &str| format!("\u{feff}{pem}").into_bytes();
        let config = server_config(&marked(&cert), &marked(&key), None, &TLS13_ONLY).unwrap();
        let mut acceptor =
            ClientTls { config: Current::new(config, None), has_ca: false }.accept().unwrap();
        let client = NodeTls::new(&marked(&cert), None, &[]).unwrap();
        let mut dialer = client.dial([10, 0, 0, 2].into()).unwrap();
        exchange((&mut dialer, b"x"), (&mut acceptor, b"y")).map_err(|error| error.to_string())
    };
    accepts(2000..4000).unwrap();
    assert!(accepts(2000..2001).unwrap_err().contains("has expired"));
    assert!(accepts(3000..3001).unwrap_err().contains("is not valid yet"));
}
