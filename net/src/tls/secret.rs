//! Derives the certificates of peer TLS from a cluster secret.
//!
//! Each secret determines the key of a CA, so whoever knows the secret can issue certificates. At
//! its start, a node creates an intermediate CA, has the CA of each of its secrets sign that, and
//! issues its own certificate with it. It trusts the same CAs. Two nodes therefore accept each
//! other if they share any secret, and the order of the secrets does not matter.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::{fmt, io};

use raft_core::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ED25519, date_time_ymd,
};
use ring::hmac;

use super::{Tls, TlsError};

/// The domain of the node names in derived certificates.
pub(super) const SECRET_DOMAIN: &str = "cluster-secret.invalid";
/// Anyone who can connect sees a signature of the CA, and can test guesses against it offline.
const SECRET_CHARS_MIN: usize = 32;
/// A rotation needs two. Each one adds signature checks to a handshake.
const SECRETS_MAX: usize = 4;
/// A longer file is not a list of secrets, and may be a device that never ends.
const FILE_BYTES_MAX: u64 = 16 << 10;
/// The HKDF salt. Nodes with different salts cannot connect, so it never changes.
const SALT: &[u8] = b"flaredb cluster secret 1";
/// The PKCS #8 encoding of an Ed25519 key up to its 32-byte seed (RFC 8410, section 7).
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// A shared secret with which the nodes of a cluster authenticate each other and encrypt their
/// connections. Anyone who knows it can act as any node.
///
/// It is a list, and two nodes connect if their lists share an entry. To rotate it, add the new
/// secret on every node, and then remove the old one, each with a rolling restart.
///
/// ```
/// use net::ClusterSecret;
///
/// assert!(ClusterSecret::new("7f3c9b1e5a8d4f20b6e1c7a9d2f5083e4b6a1c9d").is_ok());
/// assert!(ClusterSecret::new("changeme").is_err());
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret {
    /// The seed of each secret's CA key.
    seeds: Vec<Vec<u8>>,
}

/// Why a text is not a [`ClusterSecret`]. No variant contains a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// There are only blank lines and comments.
    #[error("it is empty; write one long random line, as from `openssl rand -hex 32`")]
    Empty,
    /// The line with this number is too short to resist guessing.
    #[error(
        "line {0} has fewer than {SECRET_CHARS_MIN} characters; use a long random line, as from \
         `openssl rand -hex 32`"
    )]
    Short(usize),
    /// The line with this number is probably not meant as a secret.
    #[error(
        "line {0} has a space, or a character that is not printable ASCII; a line is one secret, \
         or a comment that begins with `#`"
    )]
    Malformed(usize),
    /// There are more secrets than a rotation needs.
    #[error("it has more than {SECRETS_MAX} secrets; remove the old ones")]
    TooMany,
}

impl ClusterSecret {
    /// Parses one secret per line, each of at least 32 characters. Skips blank lines, comments that
    /// begin with `#`, and the spaces around a line.
    ///
    /// # Errors
    /// [`SecretError`], with the number of the line.
    pub fn new(text: &str) -> Result<Self, SecretError> {
        let mut seeds = Vec::new();
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim))
        {
            if line.is_empty() || line.starts_with('#') {
                continue;
            } else if !line.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(SecretError::Malformed(number));
            } else if line.len() < SECRET_CHARS_MIN {
                return Err(SecretError::Short(number));
            }
            // HKDF-Extract (RFC 5869), whose output is a uniform key.
            let seed = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SALT), line.as_bytes());
            seeds.push(seed.as_ref().to_vec());
        }
        match seeds.len() {
            0 => Err(SecretError::Empty),
            1..=SECRETS_MAX => Ok(Self { seeds }),
            _ => Err(SecretError::TooMany),
        }
    }

    /// Reads a file with the text that [`ClusterSecret::new`] takes. It is not read again.
    ///
    /// # Errors
    /// [`TlsError::File`] if the file is unreadable, and [`TlsError::Secret`] if it is invalid.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, TlsError> {
        let (path, mut text) = (path.as_ref().to_owned(), String::new());
        let read = File::open(&path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text));
        match read {
            Err(error) => Err(TlsError::File { path, error }),
            Ok(bytes) if bytes as u64 > FILE_BYTES_MAX => {
                Err(TlsError::File { path, error: io::ErrorKind::FileTooLarge.into() })
            }
            Ok(_) => Self::new(&text).map_err(|error| TlsError::Secret { path, error }),
        }
    }

    /// Returns the TLS configuration of `node`, with a new key.
    pub(super) fn tls(&self, node: NodeId) -> Result<Tls, TlsError> {
        let (chain, key, roots) =
            self.issue(node).map_err(|error| TlsError::Unusable(error.to_string()))?;
        Tls::new(chain.as_bytes(), key.as_bytes(), roots.as_bytes(), SECRET_DOMAIN)
    }

    /// Returns the certificate chain of `node`, its key and the trusted CAs, in PEM.
    fn issue(&self, node: NodeId) -> Result<(String, String, String), rcgen::Error> {
        let (root, intermediate) = (authority("cluster secret"), authority("cluster node"));
        let intermediate_key = KeyPair::generate_for(&PKCS_ED25519)?;
        let key = KeyPair::generate_for(&PKCS_ED25519)?;
        let leaf = timeless(CertificateParams::new([format!("node-{node}.{SECRET_DOMAIN}")])?);
        let issuer = Issuer::from_params(&intermediate, &intermediate_key);
        let (mut chain, mut roots) = (leaf.signed_by(&key, &issuer)?.pem(), String::new());
        for seed in &self.seeds {
            let pkcs8 = [PKCS8_PREFIX, seed].concat().into();
            let root_key = KeyPair::from_pkcs8_der_and_sign_algo(&pkcs8, &PKCS_ED25519)?;
            let issuer = Issuer::from_params(&root, &root_key);
            chain += &intermediate.signed_by(&intermediate_key, &issuer)?.pem();
            roots += &root.self_signed(&root_key)?.pem();
        }
        Ok((chain, key.serialize_pem(), roots))
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterSecret").field("secrets", &self.seeds.len()).finish()
    }
}

fn authority(name: &str) -> CertificateParams {
    let mut params = timeless(CertificateParams::default());
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

/// Makes a certificate valid whatever the clocks say.
fn timeless(mut params: CertificateParams) -> CertificateParams {
    (params.not_before, params.not_after) = (date_time_ymd(1970, 1, 1), date_time_ymd(9999, 1, 1));
    params
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::tls::Secure;

    const OLD: &str = "0f1e2d3c4b5a69788796a5b4c3d2e1f0";
    const NEW: &str = "Zm9yIHRoZSB0ZXN0cyBvZiBhIHJvdGF0aW9u+/==";

    fn tls(node: u64, lines: &[&str]) -> Tls {
        ClusterSecret::new(&lines.join("\n")).unwrap().tls(NodeId(node)).unwrap()
    }

    /// Sends a message from the dialer to node 2, and returns the acceptor and the sent bytes.
    fn connect(dialer: &Tls, acceptor: &Tls) -> Result<(Secure, Vec<u8>), TlsError> {
        let (mut dialer, mut acceptor) = (dialer.dial(NodeId(2))?, acceptor.accept()?);
        let (mut sent, mut received) = (Vec::new(), BytesMut::new());
        for message in [&b"a command"[..], b""] {
            let (mut there, mut back) = (Vec::new(), Vec::new());
            dialer.seal(message, &mut there).unwrap();
            acceptor.open(&there, &mut received)?;
            acceptor.seal(b"", &mut back).unwrap();
            dialer.open(&back, &mut BytesMut::new())?;
            sent.append(&mut there);
        }
        assert_eq!(received, "a command");
        Ok((acceptor, sent))
    }

    #[test]
    fn nodes_connect_exactly_if_they_share_a_secret() {
        let lists: [&[&str]; 4] = [&[OLD], &[OLD, NEW], &[NEW, OLD], &[NEW]];
        for (ours, theirs) in lists.iter().flat_map(|a| lists.map(|b| (*a, b))) {
            match connect(&tls(1, ours), &tls(2, theirs)) {
                Ok((acceptor, sent)) => {
                    assert!(ours.iter().any(|secret| theirs.contains(secret)));
                    assert!(acceptor.speaks_for(NodeId(1)) && !acceptor.speaks_for(NodeId(3)));
                    assert!(!sent.windows(9).any(|bytes| bytes == b"a command"));
                }
                Err(error) => {
                    assert!(ours.iter().all(|secret| !theirs.contains(secret)), "{error}");
                    assert!(matches!(error, TlsError::SecretMismatch), "{error}");
                }
            }
        }
    }

    #[test]
    fn a_dialer_that_trusts_the_acceptor_still_needs_the_secret() {
        let (chain, key, _) = ClusterSecret::new(NEW).unwrap().issue(NodeId(1)).unwrap();
        let (_, _, roots) = ClusterSecret::new(OLD).unwrap().issue(NodeId(1)).unwrap();
        let stranger = Tls::new(chain.as_bytes(), key.as_bytes(), roots.as_bytes(), SECRET_DOMAIN);
        let refusal = connect(&stranger.unwrap(), &tls(2, &[OLD])).unwrap_err();
        assert!(matches!(refusal, TlsError::SecretMismatch), "{refusal}");
    }

    #[test]
    fn the_key_of_a_secret_does_not_change() {
        let seed = &ClusterSecret::new(OLD).unwrap().seeds[0];
        let hex = String::from_iter(seed.iter().map(|byte| format!("{byte:02x}")));
        assert_eq!(hex, "7b5b4f4da8b2eeb8ec72cb3f89992da47a8c878ef5f92c3beb1e9d1b7f44feca");
    }

    #[test]
    fn a_file_reads_alike_however_it_was_saved_and_no_error_shows_a_secret() {
        let dir = test_support::temp_dir();
        let read = |bytes: &[u8]| {
            std::fs::write(dir.path().join("secret"), bytes).unwrap();
            ClusterSecret::from_file(dir.path().join("secret")).map_err(|error| error.to_string())
        };
        let comment = "# This line is long enough to be a secret.";
        for text in [format!("\u{feff}{OLD}\r\n"), format!("{comment}\n\n  {OLD} \n\n")] {
            assert_eq!(read(text.as_bytes()), Ok(ClusterSecret::new(OLD).unwrap()));
        }
        for (text, cause) in [
            (String::new(), "it is empty"),
            (comment.into(), "it is empty"),
            (format!("{NEW}\n{}", &OLD[1..]), "line 2 has fewer than 32 characters"),
            (format!("secret = {OLD}"), "line 1 has a space"),
            (format!("{OLD}\n").repeat(5), "more than 4 secrets"),
            (OLD.repeat(1000), "too large"),
        ] {
            let error = read(text.as_bytes()).unwrap_err();
            assert!(error.contains(cause) && !error.contains(&OLD[1..]), "{error}");
        }
        let utf16 = format!("\u{feff}{OLD}");
        let utf16 = Vec::from_iter(utf16.encode_utf16().flat_map(u16::to_le_bytes));
        assert!(read(&utf16).unwrap_err().contains("UTF-8"));
        assert!(!format!("{:?}", ClusterSecret::new(OLD)).contains(OLD));
    }
}
