//! Shows a connection's commands to the MONITOR clients of this node.

use std::io::Write;

use engine::ProtocolContext;

use super::Connection;
use crate::command::permissions::check;
use crate::command::{self, Once};
use crate::resp::Args;
use crate::spec::{ADMIN, NO_AUTH};

/// Even with every byte escaped, a line is far below the output limit of a monitor.
const LINE_BYTES_MAX: usize = 4 << 20;

impl Connection {
    /// Call this for each command taken from the input while MONITOR or CLIENT REPLY is in use.
    #[cold]
    #[inline(never)]
    pub(super) fn end_observed_command(&mut self, args: Args<'_>, context: &ProtocolContext<'_>) {
        self.session.replies = self.session.replies.next();
        if self.server.pubsub().has_monitors() {
            self.feed_monitors(args, context);
        }
    }

    /// Administrative commands, and those that the user may not run, are left out.
    fn feed_monitors(&self, mut args: Args<'_>, context: &ProtocolContext<'_>) {
        let spec = Once::strip(&mut args).ok().and_then(|_| command::find(args.at(0)));
        let Some(spec) = spec.filter(|spec| spec.allows(args.len())) else { return };
        let is_admin = spec.has(ADMIN)
            || spec.sub(&args).map_or(true, |it| it.is_some_and(|it| it.has(ADMIN)));
        let user = self.session.user();
        if is_admin || user.is_none_or(|user| check(user.permissions(), spec, &args).is_err()) {
            return;
        }
        let (micros, mut line) = (context.unix_micros(), Vec::new());
        let (seconds, fraction) = (micros / 1_000_000, micros % 1_000_000);
        let (database, addr) = (self.session.database().number(), self.session.addr);
        // Writing to memory does not fail.
        let _ = write!(line, "+{seconds}.{fraction:06} [{database} {addr}]");
        let is_auth = |at: usize| args.at(at).eq_ignore_ascii_case(b"auth");
        for (at, word) in args.from(0).enumerate() {
            let is_secret = spec.has(NO_AUTH)
                && (at > 0 && is_auth(0) || (at.saturating_sub(2)..at).any(is_auth));
            let word = if is_secret { b"(redacted)" } else { word };
            let fits = line.len() + word.len() <= LINE_BYTES_MAX;
            put_quoted(&mut line, if fits { word } else { b"(truncated)" });
            if !fits {
                break;
            }
        }
        line.extend_from_slice(b"\r\n");
        self.server.pubsub().feed_monitors(line);
    }
}

fn put_quoted(line: &mut Vec<u8>, word: &[u8]) {
    line.extend_from_slice(b" \"");
    for &byte in word {
        match byte {
            b'\'' => line.push(byte),
            7 => line.extend_from_slice(b"\\a"),
            8 => line.extend_from_slice(b"\\b"),
            _ => line.extend(byte.escape_ascii()),
        }
    }
    line.push(b'"');
}
