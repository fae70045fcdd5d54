//! A certificate authority for tests.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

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
        let pem = params.self_signed(&key).unwrap().pem();
        Self { pem, issuer: Issuer::new(params, key) }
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
        let key = KeyPair::generate().unwrap();
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.not_before = date_time_ymd(years.start, 1, 1);
        params.not_after = date_time_ymd(years.end, 1, 1);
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

/// Writes the TLS files of three nodes into `directory`, and returns each node's setting `tls`.
pub fn peer_settings(directory: &Path) -> [String; 3] {
    let authority = Authority::new();
    [1, 2, 3].map(|node| {
        let [cert, key, ca] = authority.write_files(&format!("node-{node}.test"), directory);
        format!("tls = {{ domain = 'test', ca = {ca:?}, cert = {cert:?}, key = {key:?} }}\n")
    })
}
