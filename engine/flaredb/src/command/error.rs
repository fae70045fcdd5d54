//! Errors for commands that are rejected before reaching a group. Where Redis has the same error,
//! the text is identical, because clients match on it.

use std::borrow::Cow;

use crate::kv::{LONG_STRING, glob};

pub(crate) const ENTRY_TOO_LARGE: &str =
    "ERR command exceeds the size limit; split it into smaller commands";

/// Arguments quoted in the error about an unknown command.
const QUOTED_BYTES_MAX: usize = 128;

/// An error reply, its code included. Nothing has been done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CommandError {
    text: Cow<'static, [u8]>,
    /// Whether there is no such command, so that a transaction it was meant for fails.
    pub(crate) is_unknown: bool,
}

macro_rules! errors {
    ($($name:ident = $text:expr;)+) => {
        $(pub(crate) const $name: Self = Self::of($text);)+
    };
}

impl CommandError {
    errors! {
        SYNTAX = "ERR syntax error";
        INITIAL_GROUP = "ERR slots have moved, and a new group with this number would claim its \
            initial slots again; use a number above the initial group count";
        SLOTS_LOADING = "LOADING this node does not know yet which slots it serves; retry shortly";
        BAD_SLOT_RANGE = "ERR invalid slot range; expected 0 <= first <= last <= 16383";
        NOT_AN_INTEGER = "ERR value is not an integer or out of range";
        NOT_AN_INT =
            "ERR value is out of range, value must between -2147483648 and 2147483647";
        NOT_A_LONG = "ERR value is out of range, value must between -9223372036854775807 and \
            9223372036854775807";
        OUT_OF_RANGE = "ERR value is out of range";
        MANY_KEYS = "ERR a command or transaction across slots may name at most 100000 keys; \
            nothing was changed";
        NO_AUTH = "NOAUTH Authentication required.";
        FULL = "OOM command not allowed when used memory > 'maxmemory'.";
        WRONG_PASS = "WRONGPASS invalid username-password pair or user is disabled.";
        NO_PASSWORD_SET = "ERR AUTH <password> called without any password configured for the \
            default user. Are you sure your configuration is correct?";
        HELLO_NO_AUTH = "NOAUTH HELLO must be called with the client already authenticated, \
            otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the \
            client and select the RESP protocol version at the same time";
        NO_PROTO = "NOPROTO unsupported protocol version";
        BAD_PROTO = "ERR Protocol version is not an integer or out of range";
        HARD_PATTERN = glob::TOO_HARD;
        BAD_CURSOR = "ERR invalid cursor";
        UNKNOWN_CURSOR = "ERR invalid cursor: it has expired or is not from this node; restart the \
            scan from cursor 0";
        FOREIGN_CURSOR = "ERR invalid cursor: it is not from a standalone port; restart the scan \
            from cursor 0";
        SCAN_MOVED = "ERR SCAN cursor refers to slots that another node now leads; restart the \
            scan from cursor 0";
        BAD_COUNT_SLOT = "ERR Invalid slot";
        BAD_SLOT_KEYS = "ERR Invalid slot or number of keys";
        BAD_CLIENT_NAME =
            "ERR Client names cannot contain spaces, newlines or special characters.";
        BAD_CLIENT_ID = "ERR Invalid client ID";
        BAD_KILL_ID = "ERR client-id should be greater than 0";
        BAD_AGE = "ERR maxage is not an integer or out of range";
        NO_AGE = "ERR maxage should be greater than 0";
        NO_SUCH_CLIENT = "ERR No such client";
        BAD_SLOW_COUNT = "ERR count should be greater than or equal to -1";
        BAD_WAIT_LOCAL = "ERR value is out of range, value must between 0 and 1";
        BAD_CONDITION = "ERR Invalid condition. Use IFEQ or IFNE";
        SAME_KEY = "ERR source and destination objects are the same";
        COPY_DB = "ERR Copying to another database is not allowed in cluster mode";
        BAD_DB = "ERR DB index is out of range";
        FULL_EXEC = "EXECABORT Transaction discarded because of: OOM command not allowed when used \
            memory > 'maxmemory'.";
        BAD_ADDRESS = "ERR invalid address: expected IP:port, such as 10.0.0.1:7000";
        BAD_OFFSET = "ERR offset is out of range";
        DECREMENT = "ERR decrement would overflow";
        EXPIRE_NX = "ERR NX and XX, GT or LT options at the same time are not compatible";
        EXPIRE_GT = "ERR GT and LT options at the same time are not compatible";
        CONDITIONS = "ERR Multiple condition flags specified";
        FNX_FXX = "ERR Only one of FXX or FNX arguments can be specified";
        GETEX_TTL_CONFLICT =
            "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified";
        SETEX_TTL_CONFLICT =
            "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified";
        NO_EXPIRE_TIME = "ERR missing expire time";
        NEGATIVE_EXPIRE = "ERR invalid expire time, must be >= 0";
        NO_FIELDS = "ERR missing FIELDS argument";
        FEW_FIELDS = "ERR FIELDS requires at least numfields and one field argument";
        FIELDS_AGAIN = "ERR FIELDS keyword specified multiple times";
        FIELD_COUNT = "ERR invalid number of fields";
        NO_FIELD_COUNT = "ERR Parameter `numFields` should be greater than 0";
        FIELDS_MISPLACED = "ERR Mandatory argument FIELDS is missing or not at the right position";
        FIELDS_POSITIVE = "ERR Number of fields must be a positive integer";
        FIELDS_MISCOUNTED = "ERR The `numfields` parameter must match the number of arguments";
        ARGUMENTS = "ERR wrong number of arguments";
        BAD_TTL = "ERR Invalid TTL value, must be >= 0";
        BAD_IDLE_TIME = "ERR Invalid IDLETIME value, must be >= 0";
        BAD_FREQUENCY = "ERR Invalid FREQ value, must be >= 0 and <= 255";
        LONG_VALUE = LONG_STRING;
        LONG_MESSAGE = "ERR the channel and the message exceed 15 MiB";
        READ_ONLY_REPLICA = "READONLY You can't write against a read only replica.";
        SENTINEL_PUBLISH = "ERR the Sentinel port accepts no messages";
        SENTINEL_CHANNEL = "ERR cannot publish on a channel of Sentinel, whose clients would take \
            the message for a failover event; use another channel";
        BAD_PAYLOAD = "ERR DUMP payload version or checksum are wrong";
        LONG_RESTORE = "ERR RESTORE of this value exceeds 96 MiB or 4194304 elements; load it \
            from an RDB file with flaredb restore";
        LONG_STREAM_ENTRY = "ERR a stream entry of this value is larger than XADD accepts";
        SELECT = "ERR SELECT is not allowed in cluster mode";
        MOVE = "ERR MOVE is not allowed in cluster mode";
        CLUSTER_DISABLED = "ERR This instance has cluster support disabled";
        NESTED = "ERR MULTI calls can not be nested";
        EXEC_ALONE = "ERR EXEC without MULTI";
        DISCARD_ALONE = "ERR DISCARD without MULTI";
        WATCH_INSIDE = "ERR WATCH inside MULTI is not allowed";
        MANY_WATCHED = "ERR too many keys watched (limit 2 MiB); run UNWATCH and watch fewer keys";
        ABORTED = "EXECABORT Transaction discarded because of previous errors.";
        EXEC_ARITY = "EXECABORT Transaction discarded because of: wrong number of arguments for \
            'exec' command";
        NOT_IN_MULTI = "ERR Command not allowed inside a transaction";
        LONG_LOCAL_REPLIES = "ERR transaction exceeds the 4 MiB limit on the replies of commands \
            without keys";
        LOCAL_REPLY_DROPPED = "ERR the command was executed, but the replies of the transaction's \
            commands without keys exceed 4 MiB";
        LONG_TRANSACTION = "ERR transaction exceeds 96 MiB or 4194304 arguments; split it into \
            smaller transactions";
        ONCE_ORDER = "ERR FLARE.ONCE sequence number is below the first unacknowledged number";
        NOT_ONCE = "ERR FLARE.ONCE can only wrap EXEC or a command on keys outside MULTI";
        TIMEOUT = "ERR timeout is negative";
        BAD_TIMEOUT = "ERR timeout is not an integer or out of range";
        BAD_SLOW_GET = "ERR unknown subcommand or wrong number of arguments for 'GET'. Try SLOWLOG \
            HELP.";
        BAD_COMMAND = "ERR Invalid command specified";
        NO_KEYS = "ERR The command has no key arguments";
        BAD_KEYS = "ERR Invalid number of arguments specified for command";
        DENIED = "DENIED This server runs in protected mode: no password is set, so only loopback \
            clients are accepted. Set a password or connect over loopback.";
    }

    pub(crate) const fn of(text: &'static str) -> Self {
        Self { text: Cow::Borrowed(text.as_bytes()), is_unknown: false }
    }

    /// The reply's text.
    pub(crate) fn text(&self) -> &[u8] {
        &self.text
    }

    pub(crate) fn arity(command: &str) -> Self {
        Self::formatted(format!("ERR wrong number of arguments for '{command}' command"))
    }

    pub(crate) fn sub_arity(command: &str, sub: &str) -> Self {
        Self { is_unknown: true, ..Self::arity(&format!("{command}|{sub}")) }
    }

    pub(crate) fn bad_expire(command: &str) -> Self {
        Self::formatted(format!("ERR invalid expire time in '{command}' command"))
    }

    pub(crate) fn other_type(kind: &str) -> Self {
        Self::formatted(format!("ERR unsupported value type in RESTORE payload: {kind}"))
    }

    pub(crate) fn stream_state(state: &str) -> Self {
        Self::formatted(format!(
            "ERR the stream in the RESTORE payload has {state}, which are not supported; flaredb \
            restore --skip-unsupported loads a stream from an RDB file without them"
        ))
    }

    pub(crate) fn unknown_argument(given: &[u8]) -> Self {
        Self::quoting("ERR unknown argument: ", given, "")
    }

    pub(crate) fn unsupported_option(option: &[u8]) -> Self {
        Self::quoting("ERR Unsupported option ", option, "")
    }

    pub(crate) fn hello_option(option: &[u8]) -> Self {
        Self::quoting("ERR Syntax error in HELLO option '", option, "'")
    }

    pub(crate) fn unknown_subcommand(command: &str, given: &[u8]) -> Self {
        let tail = format!("'. Try {} HELP.", command.to_ascii_uppercase());
        Self { is_unknown: true, ..Self::quoting("ERR unknown subcommand '", given, &tail) }
    }

    pub(crate) fn unknown_setting(name: &[u8]) -> Self {
        let text = "ERR Unknown option or number of arguments for CONFIG SET - '";
        Self::quoting(text, name, "'")
    }

    pub(crate) fn unusable_setting(name: &[u8], why: &str) -> Self {
        let text = "ERR CONFIG SET failed (possibly related to argument '";
        Self::quoting(text, name, &format!("') - {why}"))
    }

    pub(crate) fn unknown_client_type(given: &[u8]) -> Self {
        Self::quoting("ERR Unknown client type '", given, "'")
    }

    pub(crate) fn no_such_user(given: &[u8]) -> Self {
        Self::quoting("ERR No such user '", given, "'")
    }

    pub(crate) fn unrecognised_client_option(option: &[u8]) -> Self {
        Self::quoting("ERR Unrecognized option '", option, "'")
    }

    pub(crate) fn bad_client_info(option: &[u8]) -> Self {
        let why = " cannot contain spaces, newlines or special characters.";
        Self::quoting("ERR ", option, why)
    }

    /// The error about a command that is not in the table, with the beginning of its arguments.
    pub(crate) fn unknown_command<'a>(name: &[u8], args: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut text = b"ERR unknown command '".to_vec();
        text.extend_from_slice(cut(name, QUOTED_BYTES_MAX));
        text.extend_from_slice(b"', with args beginning with: ");
        let mut quoted = Vec::new();
        for arg in args {
            if quoted.len() >= QUOTED_BYTES_MAX {
                break;
            }
            let room = QUOTED_BYTES_MAX - quoted.len();
            quoted.push(b'\'');
            quoted.extend_from_slice(cut(arg, room));
            quoted.extend_from_slice(b"' ");
        }
        text.extend(quoted);
        if let Some(advice) = super::absent::advice(name) {
            text.extend(format!("({advice})").bytes());
        }
        Self::owned(text)
    }

    /// The reply to an EXEC that is refused with this error.
    pub(crate) fn aborting(&self) -> Self {
        Self::owned([b"EXECABORT Transaction discarded because of: ", self.text()].concat())
    }

    pub(crate) fn formatted(text: String) -> Self {
        Self::owned(text.into_bytes())
    }

    fn owned(text: Vec<u8>) -> Self {
        Self { text: Cow::Owned(text), is_unknown: false }
    }

    pub(super) fn quoting(head: &str, quoted: &[u8], tail: &str) -> Self {
        let quoted = cut(quoted, QUOTED_BYTES_MAX);
        Self::owned([head.as_bytes(), quoted, tail.as_bytes()].concat())
    }
}

/// Returns the prefix of a client's argument that an error quotes. It stops at a zero byte, as
/// Redis's strings do.
fn cut(word: &[u8], length: usize) -> &[u8] {
    let end = word.iter().take(length).position(|b| *b == 0);
    &word[..end.unwrap_or(word.len().min(length))]
}
