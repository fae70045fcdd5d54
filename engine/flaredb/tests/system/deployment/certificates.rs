//! Certificate files that change under a running node, and those that plain `openssl` makes.

use test_support::certs::{Authority, present_with_openssl, write_with_openssl};

use super::*;

const CLIENT_NAMES: [&str; 2] = ["localhost", "127.0.0.1"];
const PEER_NAMES: [&str; 1] = ["node-1.site"];

impl Site {
    /// Replaces `NAME.pem`, which holds both the certificate and its key.
    fn install(&self, name: &str, parts: [String; 2]) {
        fs::write(self.path("partial"), parts.concat()).unwrap();
        fs::rename(self.path("partial"), self.path(&format!("{name}.pem"))).unwrap();
    }

    /// Whether a client that trusts `ca.pem` and expects `name` is served.
    fn serves_tls(&self, name: &str) -> bool {
        let mut admin = flaredb_in(self.dir.path());
        admin.args(["admin", "--at", &self.client.to_string(), "--cacert", "ca.pem"]);
        run(admin.args(["--sni", name, "node", "list"])).0 == 0
    }
}

#[test]
fn an_expired_misnamed_or_foreign_certificate_does_not_replace_the_one_in_use() {
    let (site, ca, other) = (Site::new(), Authority::new(), Authority::new());
    fs::write(site.path("ca.pem"), ca.pem()).unwrap();
    site.install("clients", ca.sign(&CLIENT_NAMES));
    site.install("peers", ca.sign(&PEER_NAMES));
    let settings = "client_tls = { cert = 'clients.pem', key = 'clients.pem' }\n\
                    tls = { cert = 'peers.pem', key = 'peers.pem', ca = 'ca.pem' }";
    let command = site.command(flaredb_in(site.dir.path()), settings);
    let node = Process::spawn(command, &site.path("log"));
    wait_for("the node serves", || site.serves_tls("localhost"));

    let count = |text: &str| node.output().matches(text).count();
    let unusable = |names: &[&str]| {
        let nonsense = ["nonsense".to_owned(), String::new()];
        [ca.sign_for_years(names, 2000..2001), ca.sign(&["other"]), other.sign(names), nonsense]
    };
    let rounds = unusable(&CLIENT_NAMES).into_iter().zip(unusable(&PEER_NAMES));
    for (round, (clients, peers)) in (1..).zip(rounds) {
        site.install("clients", clients);
        site.install("peers", peers);
        wait_for("both files are read", || {
            assert_eq!(count("certificates reloaded"), 0, "{}", node.output());
            count("TLS reload failed") == 2 * round
        });
        assert!(site.serves_tls("localhost"), "{}", node.output());
    }
    for cause in ["expired at 2001", "`localhost`", "`node-1.site`", "another issuer", "`ca`"] {
        shows(&node.output(), cause);
    }

    site.install("clients", ca.sign(&[&CLIENT_NAMES[..], &["renewed"]].concat()));
    site.install("peers", ca.sign(&PEER_NAMES));
    wait_for("both are reloaded", || count("certificates reloaded") == 2);
    assert!(site.serves_tls("renewed"));
}

#[test]
fn certificates_of_plain_openssl_commands_work_or_are_refused_in_words() {
    let (site, http) = (Site::new(), ports::address());
    let dir = site.dir.path();
    let Some(()) = write_with_openssl(dir) else { return };
    let start = |name: &str, more: &str| {
        let files = format!("{{ cert = '{name}.pem', key = '{name}.key'{more} }}");
        let settings = format!("http = '{http}'\nclient_tls = {files}\nhttp_tls = {files}");
        site.command(flaredb_in(dir), &settings)
    };
    let admin = |flags: &str| {
        let at = format!("admin --at {} {flags} node list", site.client);
        run(flaredb_in(dir).args(at.split(' ')))
    };
    shows(&run(&mut start("p521", "")).1, "such as P-521; use ECDSA with P-256");
    shows(&run(&mut start("old", "")).1, "X.509 version 1, which is not supported; issue it");

    let mut node = Process::spawn(start("self", ""), &site.path("log"));
    wait_for("a self-signed certificate is its own CA", || admin("--cacert self.pem").0 == 0);
    shows(&admin("--cacert self.pem --sni other").1, "valid for 127.0.0.1, not for other");
    shows(&admin("--cacert p521.pem").1, "the certificate is that of a CA");
    shows(&admin("--cacert self.pem --cert p521.pem --key p521.key").1, "such as P-521");
    node.kill();

    let mut node = Process::spawn(start("self", ", ca = 'self.pem'"), &site.path("log"));
    wait_for("the node asks for a certificate", || {
        admin("--cacert self.pem").1.contains("requires a client certificate")
    });
    for (port, address) in [("client", site.client), ("HTTP", http)] {
        wait_for("the port is open", || TcpStream::connect(address).is_ok());
        ["old", "old", "p521"].iter().for_each(|name| present_with_openssl(dir, name, address));
        node.wait_for_output(&format!("{port} port: the certificate is of X.509 version 1"));
        node.wait_for_output(&format!("{port} port: the client sent no certificate"));
    }
    assert_eq!(node.output().matches("version 1, which").count(), 2, "once for each port");
}
