//! A certificate authority for tests.

use std::fs;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};

/// A self-signed CA.
pub struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Generates a CA with a new key.
    #[expect(clippy::new_without_default, reason = "every CA is different")]
    pub fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        // Python's default settings require it.
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let pem = params.self_signed(&key).unwrap().pem();
        Self { pem, issuer: Issuer::new(params, key) }
    }

    /// Returns the certificate of a CA that has these names itself, and its key.
    pub fn self_signed(names: &[&str], years: Range<i32>) -> [String; 2] {
        let (key, mut params) = (KeyPair::generate().unwrap(), params(names, years));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        [params.self_signed(&key).unwrap().pem(), key.serialize_pem()]
    }

    /// Returns the CA's certificate.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Returns a certificate for these names, and its key.
    pub fn sign(&self, names: &[&str]) -> [String; 2] {
        self.sign_for_years(names, 2000..4000)
    }

    /// Like `sign`, valid during these years.
    pub fn sign_for_years(&self, names: &[&str], years: Range<i32>) -> [String; 2] {
        let (key, mut params) = (KeyPair::generate().unwrap(), params(names, years));
        params.use_authority_key_identifier_extension = true;
        // A certificate with the same subject as its CA would be treated as self-signed.
        params.distinguished_name.push(DnType::CommonName, "a node");
        [params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem()]
    }

    /// Writes a certificate for `name`, its key and the CA's certificate, and returns their paths
    /// in this order. Replaces earlier files for that name.
    pub fn write_files(&self, name: &str, directory: &Path) -> [PathBuf; 3] {
        let [cert, key] = self.sign(&[name]);
        fs::create_dir_all(directory).unwrap();
        [("cert", &cert), ("key", &key), ("ca", &self.pem)].map(|(kind, pem)| {
            let path = directory.join(format!("{kind}-{name}.pem"));
            fs::write(&path, pem).unwrap();
            path
        })
    }
}

fn params(names: &[&str], years: Range<i32>) -> CertificateParams {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.not_before = date_time_ymd(years.start, 1, 1);
    params.not_after = date_time_ymd(years.end, 1, 1);
    params
}

/// Writes the TLS files of three nodes into `directory`, and returns each node's setting `tls`.
pub fn peer_settings(directory: &Path) -> [String; 3] {
    let authority = Authority::new();
    [1, 2, 3].map(|node| {
        let [cert, key, ca] = authority.write_files(&format!("node-{node}.test"), directory);
        format!("tls = {{ domain = 'test', ca = {ca:?}, cert = {cert:?}, key = {key:?} }}\n")
    })
}

/// Makes these files in `directory` as plain `openssl` commands do, each as `NAME.pem` and
/// `NAME.key`, or [skips](crate::skip) and returns `None`:
///
/// - `self`: self-signed for 127.0.0.1, and so a CA;
/// - `old`: signed by `self`, and of X.509 version 1;
/// - `p521`: self-signed, with a P-521 key.
pub fn write_with_openssl(directory: &Path) -> Option<()> {
    let program = crate::find("openssl")?;
    let openssl = |line: String| {
        crate::process::run(Command::new(&program).args(line.split(' ')).current_dir(directory))
    };
    let key = |name, curve| {
        format!("-nodes -newkey ec -pkeyopt ec_paramgen_curve:{curve} -keyout {name}.key")
    };
    for (name, curve) in [("self", "P-256"), ("p521", "P-521")] {
        let names = "-subj /CN=self -addext subjectAltName=IP:127.0.0.1";
        openssl(format!("req -x509 {} {names} -out {name}.pem", key(name, curve)));
    }
    // From 3.2 on, OpenSSL makes version 1 only on request.
    let help = Command::new(&program).args(["req", "-help"]).output().unwrap();
    let has_option =
        String::from_utf8_lossy(&[help.stdout, help.stderr].concat()).contains("-x509v1");
    let old = format!("req {} -subj /CN=old", key("old", "P-256"));
    if has_option {
        openssl(format!(
            "{old} -x509v1 -config /dev/null -CA self.pem -CAkey self.key -out old.pem"
        ));
    } else {
        openssl(format!("{old} -out old.csr"));
        openssl("x509 -req -in old.csr -CA self.pem -CAkey self.key -out old.pem".into());
    }
    Some(())
}

/// Connects to `address` with the identity `name` of [`write_with_openssl`], until it is refused.
pub fn present_with_openssl(directory: &Path, name: &str, address: SocketAddr) {
    let line = format!("s_client -quiet -connect {address} -cert {name}.pem -key {name}.key");
    Command::new("openssl").args(line.split(' ')).current_dir(directory).output().unwrap();
}
