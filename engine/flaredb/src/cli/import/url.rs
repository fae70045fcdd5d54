//! The source's URL, credentials and TLS options. No error shows any part of the URL.

use std::path::PathBuf;

use clap::Args;
use server_common::address::Address;

use super::error::{ImportError, Result};
use crate::cli::dial::{DialOptions, Dialer, password_from};

const SYNTAX: &str = "expected redis://[[USER]:PASSWORD@]HOST[:PORT] or rediss://... in --from; \
                      select a database with --database";

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Source options")]
pub(super) struct SourceOptions {
    /// Source server, or any node of a source cluster: redis[s]://[[USER]:PASSWORD@]HOST[:PORT]
    #[arg(long, value_name = "URL", required_unless_present = "detach")]
    from: Option<String>,
    /// CA certificates (PEM) that verify a rediss:// source
    #[arg(long, value_name = "FILE")]
    source_cacert: Option<PathBuf>,
    /// Client certificate (PEM), for a source that requires one
    #[arg(long, value_name = "FILE", requires_all = ["source_cacert", "source_key"])]
    source_cert: Option<PathBuf>,
    /// Private key (PEM) for --source-cert
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_key: Option<PathBuf>,
    /// Comma-separated names to accept in the source's certificates [default: the URL's host]
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "source_cacert")]
    source_sni: Vec<String>,
}

impl SourceOptions {
    /// Returns the source's address and its dialer, if `--from` was given.
    pub(super) fn parse(&self) -> Result<Option<(Address, Dialer)>> {
        let Some(url) = &self.from else { return Ok(None) };
        let invalid = |why: &str| ImportError::Options(why.to_owned());
        let Url { is_tls, user, password, address } = Url::parse(url).ok_or(invalid(SYNTAX))?;
        if is_tls != self.source_cacert.is_some() {
            return Err(invalid("rediss:// and --source-cacert must be used together"));
        }
        let names = match &address {
            Address::Name(host, _) if is_tls && self.source_sni.is_empty() => vec![host.clone()],
            _ => self.source_sni.clone(),
        };
        let files = [&self.source_cacert, &self.source_cert, &self.source_key].map(Clone::clone);
        let user = user.or_else(|| std::env::var("IMPORT_SOURCE_USER").ok());
        let password = match password {
            None => password_from("IMPORT_SOURCE_PASSWORD")
                .map_err(|error| invalid(&error.to_string()))?,
            given => given,
        };
        let dialer = DialOptions::new(files, names).dialer_with(user, password);
        Ok(Some((address, dialer.map_err(|error| invalid(&error.to_string()))?)))
    }
}

#[derive(Debug, PartialEq)]
struct Url {
    is_tls: bool,
    user: Option<String>,
    password: Option<String>,
    address: Address,
}

impl Url {
    fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let is_tls = ["redis", "rediss"].iter().position(|known| *known == scheme)? == 1;
        let (credentials, host) = rest.rsplit_once('@').unwrap_or(("", rest));
        // As in redis-cli, a single word is the password.
        let (user, password) = credentials.split_once(':').unwrap_or(("", credentials));
        let host = host.strip_suffix("/0").or(host.strip_suffix('/')).unwrap_or(host);
        let address = host.parse().or_else(|_| format!("{host}:6379").parse()).ok()?;
        let part = |text| unescape(text).map(|text| Some(text).filter(|text| !text.is_empty()));
        Some(Self { is_tls, user: part(user)?, password: part(password)?, address })
    }
}

/// Decodes `%XX` escapes.
fn unescape(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.extend(hex::decode(digits).ok()?.into_iter().chain(rest.bytes()));
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed() {
        let url = Url::parse("rediss://me:p%40:s@[::1]/0").unwrap();
        assert_eq!((url.is_tls, url.address), (true, "[::1]:6379".parse().unwrap()));
        assert_eq!((url.user.unwrap(), url.password.unwrap()), ("me".into(), "p@:s".into()));
        let url = Url::parse("redis://:secret@old:7000").unwrap();
        assert_eq!((url.user, url.address), (None, Address::Name("old".into(), 7000)));
        for invalid in ["old:6379", "http://old", "redis://", "redis://old/1", "redis://:%4@old"] {
            assert_eq!(Url::parse(invalid), None, "{invalid}");
        }
    }
}
