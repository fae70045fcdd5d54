//! The streaming RDB reader.

use std::io::Read;

use super::hashes::{self, Templates};
use super::input::Input;
use super::{Extensions, Object, ObjectEntry, RdbError, collections, opcode, skip};
use crate::resp::number::parse_u64;

/// The first version whose files end with a checksum.
const CHECKSUM_VERSION: u32 = 5;

/// A streaming RDB reader that holds one key in memory at a time.
///
/// [`Reader::objects`] yields entries in file order and verifies the checksum at the end. It stops
/// after the first [`RdbError`]. Empty hashes, lists, sets and sorted sets, left behind by old
/// Redis bugs, are skipped.
pub struct Reader<R> {
    input: Input<R>,
    version: u32,
    /// Its own types have numbers that mean something else in files of Redis.
    is_valkey: bool,
    db: u64,
    stream_db: u64,
    users: Vec<u8>,
    templates: Templates,
    extensions: Extensions,
    over: bool,
}

impl<R: Read> Reader<R> {
    /// Reads the file header. The reader buffers its input.
    ///
    /// # Errors
    /// [`RdbError::Foreign`] if this is not an RDB file, [`RdbError::CutShort`] if the header is
    /// truncated, [`RdbError::Io`] if reading fails.
    pub fn new(source: R) -> Result<Self, RdbError> {
        let mut input = Input::new(source);
        let magic: [u8; 9] = input.array()?;
        let redis = magic.strip_prefix(b"REDIS").map(|digits| (digits, false));
        let valkey = || magic.strip_prefix(b"VALKEY").map(|digits| (digits, true));
        let (digits, is_valkey) = redis.or_else(valkey).ok_or(RdbError::Foreign)?;
        let version = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
        let version = version.filter(|version| *version > 0).ok_or(RdbError::Foreign)?;
        Ok(Self::with_input(input, version, is_valkey))
    }

    fn with_input(input: Input<R>, version: u32, is_valkey: bool) -> Self {
        let (templates, extensions, users) = (Templates::new(), Extensions::default(), Vec::new());
        Self {
            input,
            version,
            is_valkey,
            db: 0,
            stream_db: 0,
            users,
            templates,
            extensions,
            over: false,
        }
    }

    /// Iterates over the remaining keys.
    pub fn objects(&mut self) -> impl Iterator<Item = Result<ObjectEntry, RdbError>> {
        std::iter::from_fn(|| {
            if self.over {
                return None;
            }
            let entry = self.entry();
            self.over = !matches!(entry, Ok(Some(_)));
            entry.transpose()
        })
    }

    /// Returns the number of Redis function libraries skipped so far.
    #[must_use]
    pub const fn functions(&self) -> u64 {
        self.extensions.library_count()
    }

    /// Returns the functions and module data skipped so far.
    pub(crate) fn extensions(&self) -> &Extensions {
        &self.extensions
    }

    /// Returns the database that is selected in the replication stream that follows the file.
    pub(crate) fn stream_db(&self) -> u64 {
        self.stream_db
    }

    /// Returns the value of [`USERS_FIELD`](super::USERS_FIELD), or nothing.
    pub(crate) fn users(&self) -> &[u8] {
        &self.users
    }

    /// Reads a value that stands by itself. All its strings together have at most `bytes_max`.
    pub(super) fn bare(source: R, version: u32, is_valkey: bool, bytes_max: u64) -> Self {
        Self::with_input(Input::bounded(source, bytes_max), version, is_valkey)
    }

    /// Whether the file has the format of Valkey 9 or later.
    pub(crate) fn is_valkey(&self) -> bool {
        self.is_valkey
    }

    pub(super) fn is_at_end(&mut self) -> bool {
        matches!(self.input.peek(), Ok(None))
    }

    fn entry(&mut self) -> Result<Option<ObjectEntry>, RdbError> {
        let mut deadline = None;
        loop {
            let at = self.input.position();
            match self.input.byte()? {
                opcode::END => return self.end().map(|()| None),
                opcode::DATABASE => self.db = self.input.length()?,
                // A deadline before 1970 has expired too.
                opcode::DEADLINE_SECONDS => {
                    let seconds = i32::from_le_bytes(self.input.array()?);
                    deadline = Some(u64::from(seconds.max(0).unsigned_abs()) * 1000);
                }
                opcode::DEADLINE_MS => {
                    let ms = i64::from_le_bytes(self.input.array()?);
                    deadline = Some(ms.max(0).unsigned_abs());
                }
                code if code > opcode::TYPE_MAX => self.read_metadata(at, code)?,
                code => {
                    let surplus = self.input.surplus;
                    let key = self.input.string()?;
                    let object = self.object(at, code)?;
                    self.input.surplus = surplus;
                    if !object.is_empty() {
                        return Ok(Some(ObjectEntry { db: self.db, key, deadline, object }));
                    }
                    deadline = None;
                }
            }
        }
    }

    pub(super) fn object(&mut self, at: u64, code: u8) -> Result<Object, RdbError> {
        match collections::read(&mut self.input, code, self.is_valkey)? {
            Some(collection) => Ok(collection),
            None => self.value(at, code),
        }
    }

    fn value(&mut self, at: u64, code: u8) -> Result<Object, RdbError> {
        let (input, is_valkey) = (&mut self.input, self.is_valkey);
        if code == opcode::STRING {
            return input.string().map(Object::String);
        }
        if code == opcode::MODULE_VALUE {
            return self.extensions.read_value(input).map(|()| Object::Other(Object::MODULE));
        }
        if let Some(fields) = hashes::read(input, code, is_valkey, &self.templates)? {
            return Ok(Object::Hash(fields));
        }
        if code == opcode::ARRAY && !is_valkey {
            return skip::skip_array(input).map(|()| Object::Other("array"));
        }
        Err(RdbError::Unknown { at, code, version: self.version })
    }

    /// A record that is neither a key nor about one that FlareDB could use.
    fn read_metadata(&mut self, at: u64, code: u8) -> Result<(), RdbError> {
        let input = &mut self.input;
        match code {
            opcode::IDLE => input.skip_lengths(1)?,
            opcode::FREQUENCY => input.skip(1)?,
            opcode::ABOUT => match &input.string()?[..] {
                b"repl-stream-db" => self.stream_db = parse_u64(&input.string()?).unwrap_or(0),
                super::USERS_FIELD => self.users = input.string()?,
                _ => input.skip_string()?,
            },
            opcode::SIZE => input.skip_lengths(2)?,
            opcode::SLOT_INFO => input.skip_lengths(3)?,
            opcode::FUNCTIONS => self.extensions.read_library(input)?,
            opcode::EARLY_FUNCTIONS => self.extensions.read_early_library(input)?,
            opcode::MODULE_DATA => self.extensions.read_data(input)?,
            opcode::SLOT_IMPORT if self.is_valkey => return Err(RdbError::SlotImport { at }),
            opcode::KEY_METADATA => self.extensions.read_key_metadata(input)?,
            opcode::HASH_TEMPLATE if !self.is_valkey => {
                hashes::read_template(input, &mut self.templates)?;
            }
            _ => return Err(RdbError::Unknown { at, code, version: self.version }),
        }
        Ok(())
    }

    fn end(&mut self) -> Result<(), RdbError> {
        if self.version < CHECKSUM_VERSION {
            // Otherwise one flipped bit in the version could turn the checksum off.
            let (at, what) = (self.input.position(), "data follows the end marker");
            return self.input.peek()?.map_or(Ok(()), |_| Err(RdbError::Damaged { at, what }));
        }
        let computed = self.input.checksum();
        let written = u64::from_le_bytes(self.input.array()?);
        // Zero means no checksum: servers can be configured to skip it for speed.
        if written != 0 && written != computed {
            return Err(RdbError::Checksum { written, computed });
        }
        // Something else may follow: redis-cli leaves the mark there that ended its transfer.
        match self.input.peek()? {
            Some(b'*' | b'#') => Err(RdbError::Commands { at: self.input.position() }),
            _ => Ok(()),
        }
    }
}
