//! Decides whom a port admits, and with which role. The HTTP port of `ranges-server` uses it too.

use std::net::IpAddr;

use xxhash_rust::xxh3::xxh3_64;

use crate::client::Role;

/// A shorter token could be guessed.
const TOKEN_BYTES_MIN: usize = 16;

/// What a port knows of a caller before it sees a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// It is on this machine, or `insecure_clients` treats it as if it were.
    Local,
    /// It has a certificate from the port's CA.
    Certified,
    /// Nothing vouches for it.
    Unknown,
}

/// The settings of a port that decide the [`Origin`] of its callers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Trust {
    /// Its TLS handshake requires a certificate.
    pub has_client_ca: bool,
    /// The setting `insecure_clients`.
    pub is_insecure: bool,
}

impl Trust {
    /// Classifies a caller at this address.
    #[must_use]
    pub fn origin(self, address: IpAddr) -> Origin {
        match self.is_insecure || address.to_canonical().is_loopback() {
            true => Origin::Local,
            false if self.has_client_ca => Origin::Certified,
            false => Origin::Unknown,
        }
    }
}

/// The reason that a caller is not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// The port has tokens for clients, and the caller has given none.
    #[error("the token is missing; give one of the node's tokens")]
    MissingToken,
    /// Likewise, and it has given another.
    #[error("the token is wrong; give one of the node's tokens")]
    WrongToken,
    /// The port has no tokens for clients.
    #[error(
        "the node has no token for clients, so it serves only those on its own machine, through \
         loopback; give it a token or a client CA, or set `insecure_clients`"
    )]
    NotLocal,
}

/// Returns the role of a caller that has given `token`, which is empty for none.
///
/// # Errors
/// The cause and the remedy.
pub fn admit(tokens: &[(String, Role)], token: &[u8], origin: Origin) -> Result<Role, Denial> {
    // Comparing the hashes first keeps the time from telling how much of a token was right.
    let hash = xxh3_64(token);
    let matches = |own: &[u8]| xxh3_64(own) == hash && own == token;
    if let Some((_, role)) = tokens.iter().find(|(own, _)| matches(own.as_bytes())) {
        return Ok(*role);
    }
    if tokens.iter().any(|(_, role)| *role == Role::Client) {
        return Err(if token.is_empty() { Denial::MissingToken } else { Denial::WrongToken });
    }
    match origin {
        Origin::Local if tokens.is_empty() => Ok(Role::Operator),
        Origin::Local | Origin::Certified => Ok(Role::Client),
        Origin::Unknown => Err(Denial::NotLocal),
    }
}

/// Checks that each token is long enough, and has only one role.
///
/// # Errors
/// The cause, without a token.
pub fn check_tokens(tokens: &[(String, Role)]) -> Result<(), String> {
    for (token, role) in tokens {
        let length = token.trim().len();
        if length < TOKEN_BYTES_MIN {
            let owner = if *role == Role::Client { "a client's" } else { "an operator's" };
            return Err(format!(
                "{owner} token has {length} characters, and needs at least {TOKEN_BYTES_MIN}"
            ));
        }
        if tokens.iter().any(|other| other.0 == *token && other.1 != *role) {
            return Err("a client's token is also an operator's".to_owned());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_token_or_a_certificate_admits_another_machine() {
        use Role::{Client, Operator};
        let both = [("one".to_owned(), Client), ("two".to_owned(), Operator)];
        let (none, clients, operators) = (&both[..0], &both[..1], &both[1..]);
        let with_ca = Trust { has_client_ca: true, is_insecure: false };
        let (default, insecure) = (Trust::default(), Trust { is_insecure: true, ..with_ca });
        for (tokens, token, trust, address, expected) in [
            (none, "", default, "127.0.0.1", Ok(Operator)),
            (none, "any", default, "::ffff:127.0.0.1", Ok(Operator)),
            (none, "any", default, "192.0.2.1", Err(Denial::NotLocal)),
            (none, "", with_ca, "192.0.2.1", Ok(Client)),
            (none, "", insecure, "192.0.2.1", Ok(Operator)),
            (operators, "", default, "::1", Ok(Client)),
            (operators, "", default, "192.0.2.1", Err(Denial::NotLocal)),
            (operators, "two", default, "192.0.2.1", Ok(Operator)),
            (clients, "one", default, "127.0.0.1", Ok(Client)),
            (&both, "", insecure, "127.0.0.1", Err(Denial::MissingToken)),
            (&both, "on", with_ca, "192.0.2.1", Err(Denial::WrongToken)),
        ] {
            let role = admit(tokens, token.as_bytes(), trust.origin(address.parse().unwrap()));
            assert_eq!(role, expected, "{tokens:?} {token:?} {trust:?} {address}");
        }
    }
}
