//! Why a dump cannot be read.

use std::io;

use super::STRING_BYTES_MAX;

/// Why a dump cannot be read to its end. Nothing more comes from it; what came before is only
/// known to be whole where the variant says so. Places are counted in bytes from the start.
#[derive(Debug, thiserror::Error)]
pub enum RdbError {
    /// The system cannot read it. What came before was read as it stands in the file.
    #[error("reading it fails at byte {at}: {error}")]
    Io {
        /// Where.
        at: u64,
        /// What the system says.
        #[source]
        error: io::Error,
    },
    /// It is another kind of file. Nothing of it was read.
    #[error("it begins with neither REDIS nor VALKEY and a version: it is no dump of a dataset")]
    Foreign,
    /// It ends too early. What came before may be damaged too: the checksum is missing.
    #[error("it ends at byte {at}, before its end mark: it was cut short, so copy it again")]
    CutShort {
        /// Where it ends.
        at: u64,
    },
    /// It contradicts itself. What came before may be damaged too.
    #[error("it is damaged at byte {at}: {what}")]
    Damaged {
        /// Where the part that is wrong begins.
        at: u64,
        /// What is wrong.
        what: &'static str,
    },
    /// A string is longer than any may be. What came before may be damaged too.
    #[error(
        "at byte {at} a string of {bytes} bytes is announced, but {STRING_BYTES_MAX} are the most \
         that is read: it is damaged, or holds larger values than fit here"
    )]
    TooLong {
        /// Where the string begins.
        at: u64,
        /// How long it is said to be.
        bytes: u64,
    },
    /// A record of a kind that this program cannot read, nor read over. What came before is as
    /// good as the file.
    #[error(
        "at byte {at} a record of the unknown type {code} begins: a server newer than this program \
         wrote it (the file has version {version}), or it is damaged"
    )]
    Unknown {
        /// Where it begins.
        at: u64,
        /// Its type.
        code: u8,
        /// The version of the file.
        version: u32,
    },
    /// The server was taking over slots of another node, so some of its keys were incomplete.
    #[error(
        "at byte {at} it says that its server was taking over slots from another node, and had \
         only a part of their keys: save it again when the slots have moved"
    )]
    SlotImport {
        /// Where it says so.
        at: u64,
    },
    /// The checksum does not match: any byte may be wrong, also of what came before.
    #[error(
        "its checksum is {written:016x}, but its bytes have {computed:016x}: it is damaged, and \
         nobody can say where"
    )]
    Checksum {
        /// What the file says.
        written: u64,
        /// What its bytes come to.
        computed: u64,
    },
    /// It is the first part of an append-only file. What came before is whole, but old.
    #[error(
        "commands follow its end at byte {at}: it is an append-only file, and later writes are in \
         those commands; let the server write a dump with SAVE"
    )]
    Commands {
        /// Where they begin.
        at: u64,
    },
}
