//! The users in a backup: the lines of `ACL LIST`, in an auxiliary field that Redis ignores.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use super::{BackupError, failed, is_retryable};
use crate::acl::{DEFAULT, Users};
use crate::cli::admin::remote::{AskError, Remote};
use crate::cli::dial::Dialer;
use crate::resp::reply::Reply;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Lines like `user NAME RULES`, without that of an unchanged default user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct UserList(Vec<Vec<u8>>);

impl UserList {
    fn new(lines: impl Iterator<Item = Vec<u8>>) -> Self {
        let initial = Vec::from_iter(Users::new(None).lines());
        Self(lines.filter(|line| !line.is_empty() && !initial.contains(line)).collect())
    }

    pub(super) fn of(users: &Users) -> Self {
        Self::new(users.lines())
    }

    pub(super) fn of_reply(reply: &Reply) -> Self {
        let lines = if let Reply::Array(lines) = reply { &lines[..] } else { &[] };
        Self::new(lines.iter().filter_map(Reply::as_bytes).map(<[u8]>::to_vec))
    }

    pub(super) fn decode(text: &[u8]) -> Self {
        Self::new(text.split(|byte| *byte == b'\n').map(<[u8]>::to_vec))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        self.0.join(&b'\n')
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the name and the rules of each user.
    fn rules(&self) -> impl Iterator<Item = (&[u8], Vec<&[u8]>)> {
        self.0.iter().map(|line| {
            let mut words = line.split(|byte| *byte == b' ').skip(1);
            (words.next().unwrap_or_default(), words.collect())
        })
    }

    /// Creates the users through the node at `at`. Existing ones are kept unless they are to be
    /// `replaced`.
    pub(super) fn restore(
        &self,
        (at, dialer): (SocketAddr, Dialer),
        replace: bool,
        timeout: Duration,
    ) -> Result<(), BackupError> {
        let own = dialer.user().map_or(DEFAULT.to_vec(), Vec::from);
        let mut node = Remote::new(at, dialer);
        let mut ask = |words: &[&[u8]]| {
            retry(timeout, || node.command(words)).map_err(|error| {
                failed(format!(
                    "cannot restore the users: {error}. The keys are restored; retry with \
                     --replace, or pass --skip-users"
                ))
            })
        };
        let existing = Self::of_reply(&ask(&[b"ACL", b"LIST"])?);
        let existing = BTreeSet::from_iter(existing.rules().map(|user| user.0));
        let (kept, mut new): (Vec<_>, Vec<_>) =
            self.rules().partition(|(name, _)| !replace && existing.contains(name));
        // The tool's own user may lose the permission to go on.
        new.sort_by_key(|(name, _)| *name == own);
        for (name, rules) in &new {
            ask(&[&[&b"ACL"[..], b"SETUSER", name, b"reset"], &rules[..]].concat())?;
        }
        eprintln!("restored {} users", new.len());
        if !kept.is_empty() {
            eprintln!("kept {} users that exist already; --replace overwrites them", kept.len());
        }
        Ok(())
    }
}

fn retry(
    timeout: Duration,
    mut ask: impl FnMut() -> Result<Reply, AskError>,
) -> Result<Reply, AskError> {
    let until = Instant::now() + timeout;
    loop {
        match ask() {
            Err(AskError::Refused(text)) if !is_retryable(text.as_bytes()) => {
                return Err(AskError::Refused(text));
            }
            Err(AskError::Refused(_) | AskError::Unreachable { .. }) if Instant::now() < until => {
                thread::sleep(RETRY_DELAY);
            }
            result => return result,
        }
    }
}
