//! RDB opcodes and value type codes.

/// A set of templates' field names: Redis 8.10 writes it before the hashes that refer to it.
pub(super) const HASH_TEMPLATE: u8 = 242;
/// What modules attached to the next key, in files of Redis. In those of Valkey the same byte is
/// [`SLOT_IMPORT`].
pub(super) const KEY_METADATA: u8 = 243;
/// A slot that another node was handing over when the file was written.
pub(super) const SLOT_IMPORT: u8 = 243;
/// How many keys a slot has.
pub(super) const SLOT_INFO: u8 = 244;
/// A library of functions.
pub(super) const FUNCTIONS: u8 = 245;
/// A library of functions, as the release candidates of Redis 7.0 wrote it.
pub(super) const EARLY_FUNCTIONS: u8 = 246;
/// What a module keeps beside the keys.
pub(super) const MODULE_DATA: u8 = 247;
/// How long the next key was not used.
pub(super) const IDLE: u8 = 248;
/// How often the next key was used.
pub(super) const FREQUENCY: u8 = 249;
/// A name and a value that say something about the file.
pub(super) const ABOUT: u8 = 250;
/// How many keys the database has.
pub(super) const SIZE: u8 = 251;
/// The deadline of the next key in milliseconds.
pub(super) const DEADLINE_MS: u8 = 252;
/// The deadline of the next key in seconds, as Redis 2.4 wrote it.
pub(super) const DEADLINE_SECONDS: u8 = 253;
/// The number of the database that the next keys are in.
pub(super) const DATABASE: u8 = 254;
/// The end, with the checksum after it.
pub(super) const END: u8 = 255;

/// A string.
pub(super) const STRING: u8 = 0;
/// A hash: how many fields, then their names and values in turn.
pub(super) const HASH: u8 = 4;
/// A value of a module type.
pub(super) const MODULE_VALUE: u8 = 7;
/// A hash with field TTLs in Valkey: the field count, then each name, value and 8-byte expiry time.
pub(super) const VALKEY_TTL_HASH: u8 = 22;
/// A hash whose fields have deadlines: the earliest in eight bytes, how many fields, then for each
/// by how much it dies later and one more, or zero if it does not, its name and its value.
pub(super) const FADING_HASH: u8 = 24;
/// The largest type of a value: what is larger has no key after it.
pub(super) const TYPE_MAX: u8 = 32;
