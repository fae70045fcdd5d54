//! RDB opcodes and value type codes.

/// A set of templates' field names: Redis 8.10 writes it before the hashes that refer to it.
pub(super) const HASH_TEMPLATE: u8 = 242;
/// Module metadata for the next key, in Redis files. In Valkey files the same byte is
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
/// Module data that belongs to no key.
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
/// A hash with field TTLs: the earliest deadline in eight bytes, the field count, and then for each
/// field its deadline's offset from the earliest plus one (zero if it has no TTL), name and value.
pub(super) const FADING_HASH: u8 = 24;
/// A list: the element count, then the elements.
pub(super) const LIST: u8 = 1;
/// A set: the member count, then the members.
pub(super) const SET: u8 = 2;
/// A sorted set up to Redis 3.2: the member count, then each member and its score as text.
pub(super) const ZSET: u8 = 3;
/// A sorted set with 8-byte scores.
pub(super) const ZSET_2: u8 = 5;
pub(super) const LIST_ZIPLIST: u8 = 10;
pub(super) const SET_INTSET: u8 = 11;
pub(super) const ZSET_ZIPLIST: u8 = 12;
/// A list: the node count, then a ziplist for each node.
pub(super) const LIST_QUICKLIST: u8 = 14;
/// A stream of Redis 5 and 6.
pub(super) const STREAM: u8 = 15;
pub(super) const ZSET_LISTPACK: u8 = 17;
/// A list: the node count, then each node's container type and a listpack or a single element.
pub(super) const LIST_QUICKLIST_2: u8 = 18;
/// Adds the first ID, the highest deleted ID and the number of entries ever added (Redis 7.0).
pub(super) const STREAM_2: u8 = 19;
pub(super) const SET_LISTPACK: u8 = 20;
/// Adds the time at which each consumer was active (Redis 7.2).
pub(super) const STREAM_3: u8 = 21;
/// Adds idempotent producers. Only in files of Redis.
pub(super) const STREAM_4: u8 = 26;
/// Adds entries that consumers returned with XNACK. Only in files of Redis.
pub(super) const STREAM_5: u8 = 27;
/// A sparse array. Only in files of Redis.
pub(super) const ARRAY: u8 = 28;
/// The largest value type. Larger opcodes are not followed by a key.
pub(super) const TYPE_MAX: u8 = 32;
