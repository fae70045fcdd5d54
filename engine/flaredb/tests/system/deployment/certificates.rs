//! Certificate files that change under a running node.

use test_support::certs::Authority;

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
