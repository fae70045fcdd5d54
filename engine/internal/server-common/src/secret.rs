//! Creates cluster secrets and tokens, and refuses a peer port that has no protection.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use net::OpenPeerPort;
use ring::rand::SystemRandom;

use crate::atomic_file;

/// Writes a line of 256 random bits to a new file that only its owner can read.
///
/// # Errors
/// The cause, with the path. An existing file is kept, and gives [`io::ErrorKind::AlreadyExists`].
pub fn create(path: &Path) -> io::Result<()> {
    let write = || {
        let random = ring::rand::generate::<[u8; 32]>(&SystemRandom::new());
        let random = random.map_err(|_| io::Error::other("the system random source has failed"))?;
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        writeln!(file, "{}", hex::encode(random.expose()))?;
        file.sync_all()?;
        atomic_file::sync(&path.with_file_name("."))
    };
    write().map_err(|error| {
        let cause = match error.kind() {
            io::ErrorKind::AlreadyExists => "it exists, and is kept; choose another name".into(),
            _ => error.to_string(),
        };
        io::Error::new(error.kind(), format!("cannot create {}: {cause}", path.display()))
    })
}

/// Checks the peer port of `program`, which is to be bound to `addr`. `is_allowed` says whether
/// `cluster_secret_file`, `[tls]` or `insecure_peers` is set.
///
/// # Errors
/// The refusal, with the command that creates a secret.
pub fn check_peer_port(
    program: &str,
    addr: SocketAddr,
    is_allowed: bool,
) -> Result<(), OpenPeerPort> {
    OpenPeerPort::check(addr, is_allowed).map_err(|refusal| {
        let command = format!("{program} generate secret cluster-secret");
        refusal.with_command(command).with_setting("cluster_secret_file")
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_secret_is_random_private_and_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] = ["first", "second"].map(|name| dir.path().join(name));
        [&first, &second].into_iter().for_each(|path| create(path).unwrap());
        let secret = net::ClusterSecret::from_file(&first).unwrap();
        assert_ne!(secret, net::ClusterSecret::from_file(&second).unwrap());
        assert_eq!(fs::metadata(&first).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(create(&first).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(secret, net::ClusterSecret::from_file(&first).unwrap());
    }
}
