//! The commands for strings, hashes, keys, connections and the server: name, arity, flags, key
//! positions, summary and handler.
//!
//! Clients read these through COMMAND, and some refuse to send commands that it does not list.

use super::spec::{
    BUSY, Category, DANGEROUS, FAST, LOADING, MEMORY, NO_AUTH, NO_QUEUE, NO_SCRIPT, READ, RETURNS,
    STALE, Spec, WRITE,
};
use super::{
    Call, CommandResult, Sub, admin, clients, cluster, config, connection, dispatch, dumps, fields,
    hashes, introspection, keys, latency, objects, once, server, strings, transactions,
};

/// Where the keys are: first, last, step.
type Keys = (usize, isize, usize);
const NONE: Keys = (0, 0, 0);
const ONE: Keys = (1, 1, 1);
const ALL: Keys = (1, -1, 1);
const PAIRS: Keys = (1, -1, 2);

const SESSION: u16 = NO_SCRIPT | LOADING | STALE | FAST | NO_AUTH | BUSY;
const MULTI: u16 = NO_SCRIPT | LOADING | STALE | FAST | BUSY | NO_QUEUE;
const STORE: u16 = WRITE | MEMORY;

type Run = fn(&mut Call<'_>) -> CommandResult;

const fn spec(
    category: Category,
    name: &'static str,
    arity: i8,
    flags: u16,
    keys: Keys,
    summary: &'static str,
    run: Run,
) -> Spec {
    let (first_key, last_key, key_step) = keys;
    Spec { first_key, last_key, key_step, ..Spec::new(category, name, arity, flags, summary, run) }
}

const fn string(
    name: &'static str,
    arity: i8,
    flags: u16,
    keys: Keys,
    summary: &'static str,
    run: Run,
) -> Spec {
    spec(Category::String, name, arity, flags, keys, summary, run)
}

const fn hash(name: &'static str, arity: i8, flags: u16, summary: &'static str, run: Run) -> Spec {
    spec(Category::Hash, name, arity, flags, ONE, summary, run)
}

const fn generic(
    name: &'static str,
    arity: i8,
    flags: u16,
    keys: Keys,
    summary: &'static str,
    run: Run,
) -> Spec {
    spec(Category::Generic, name, arity, flags, keys, summary, run)
}

const fn other(
    category: Category,
    name: &'static str,
    arity: i8,
    flags: u16,
    summary: &'static str,
    run: Run,
) -> Spec {
    spec(category, name, arity, flags, NONE, summary, run)
}

/// A command that is the name of several.
const fn family(
    category: Category,
    name: &'static str,
    flags: u16,
    keys: Keys,
    summary: &'static str,
    subs: &'static [Sub],
) -> Spec {
    Spec { subs, ..spec(category, name, -2, flags, keys, summary, dispatch) }
}

use Category::{Cluster, Connection, Server, Transactions};

pub(super) const BASIC: &[Spec] = &[
    string("get", 2, READ | FAST, ONE, "Returns the string stored at a key.", strings::get),
    string(
        "set",
        -3,
        STORE | RETURNS,
        ONE,
        "Stores a string, with an optional condition and expiry.",
        strings::set,
    ),
    string("setnx", 3, STORE | FAST, ONE, "Sets a key if it does not exist.", strings::setnx),
    string("setex", 4, STORE, ONE, "Sets a key with a TTL in seconds.", strings::setex),
    string("psetex", 4, STORE, ONE, "Sets a key with a TTL in milliseconds.", strings::psetex),
    string(
        "getset",
        3,
        STORE | FAST | RETURNS,
        ONE,
        "Sets a key and returns its previous value.",
        strings::getset,
    ),
    string(
        "getdel",
        2,
        WRITE | FAST | RETURNS,
        ONE,
        "Deletes a key and returns its value.",
        strings::getdel,
    ),
    string(
        "getex",
        -2,
        WRITE | FAST | RETURNS,
        ONE,
        "Returns a key's value and optionally changes its expiry.",
        strings::getex,
    ),
    string("delex", -2, WRITE | FAST, ONE, "Deletes a key conditionally.", strings::delex),
    string(
        "delifeq",
        3,
        WRITE | FAST,
        ONE,
        "Deletes a key if its value matches.",
        strings::delifeq,
    ),
    string("append", 3, STORE | FAST, ONE, "Appends bytes to a string.", strings::append),
    string("strlen", 2, READ | FAST, ONE, "Returns a string's length in bytes.", strings::strlen),
    string("getrange", 4, READ, ONE, "Returns a byte range of a string.", strings::getrange),
    string("substr", 4, READ, ONE, "Returns a byte range of a string.", strings::getrange),
    string("setrange", 4, STORE, ONE, "Overwrites a byte range of a string.", strings::setrange),
    string("incr", 2, STORE | FAST, ONE, "Increments an integer by one.", strings::incr),
    string("decr", 2, STORE | FAST, ONE, "Decrements an integer by one.", strings::decr),
    string("incrby", 3, STORE | FAST, ONE, "Adds an amount to an integer.", strings::incrby),
    string("decrby", 3, STORE | FAST, ONE, "Subtracts from an integer.", strings::decrby),
    string("incrbyfloat", 3, STORE | FAST, ONE, "Increments a float.", strings::incrbyfloat),
    string("mget", -2, READ | FAST, ALL, "Returns the values of keys.", strings::mget),
    string("mset", -3, STORE, PAIRS, "Sets keys atomically.", strings::mset),
    string("msetnx", -3, STORE, PAIRS, "Sets keys if none of them exists.", strings::msetnx),
    hash("hset", -4, STORE | FAST, "Sets fields of a hash.", hashes::hset),
    hash("hmset", -4, STORE | FAST, "Sets fields of a hash.", hashes::hmset),
    hash("hsetnx", 4, STORE | FAST, "Sets a field of a hash if it is absent.", hashes::hsetnx),
    hash("hget", 3, READ | FAST, "Returns the value of a hash field.", hashes::hget),
    hash("hmget", -3, READ | FAST, "Returns the values of several hash fields.", hashes::hmget),
    hash("hgetall", 2, READ, "Returns a hash's field names and values.", hashes::hgetall),
    hash("hkeys", 2, READ, "Returns a hash's field names.", hashes::hkeys),
    hash("hvals", 2, READ, "Returns a hash's field values.", hashes::hvals),
    hash("hlen", 2, READ | FAST, "Counts the fields of a hash.", hashes::hlen),
    hash("hexists", 3, READ | FAST, "Checks whether a hash field exists.", hashes::hexists),
    hash("hstrlen", 3, READ | FAST, "Returns a field value's length in bytes.", hashes::hstrlen),
    hash("hdel", -3, WRITE | FAST, "Deletes fields from a hash.", hashes::hdel),
    hash("hincrby", 4, STORE | FAST, "Increments an integer hash field.", hashes::hincrby),
    hash("hincrbyfloat", 4, STORE | FAST, "Increments a float hash field.", hashes::hincrbyfloat),
    hash("hrandfield", -2, READ, "Returns a random sample of hash fields.", hashes::hrandfield),
    hash("hscan", -3, READ, "Iterates over a hash with a cursor.", hashes::hscan),
    hash("hexpire", -6, WRITE | FAST, "Sets hash field TTLs in seconds.", fields::hexpire),
    hash("hpexpire", -6, WRITE | FAST, "Sets hash field TTLs in milliseconds.", fields::hpexpire),
    hash("hexpireat", -6, WRITE | FAST, "Sets field expiry in Unix seconds.", fields::hexpireat),
    hash(
        "hpexpireat",
        -6,
        WRITE | FAST,
        "Sets field expiry in Unix milliseconds.",
        fields::hpexpireat,
    ),
    hash("hpersist", -5, WRITE | FAST, "Removes the expiry of hash fields.", fields::hpersist),
    hash("httl", -5, READ | FAST, "Returns hash field TTLs in seconds.", fields::httl),
    hash("hpttl", -5, READ | FAST, "Returns hash field TTLs in milliseconds.", fields::hpttl),
    hash(
        "hexpiretime",
        -5,
        READ | FAST,
        "Returns field expiry in Unix seconds.",
        fields::hexpiretime,
    ),
    hash(
        "hpexpiretime",
        -5,
        READ | FAST,
        "Returns field expiry in Unix milliseconds.",
        fields::hpexpiretime,
    ),
    hash("hgetdel", -5, WRITE | FAST, "Returns and deletes hash fields.", fields::hgetdel),
    hash("hgetex", -5, WRITE | FAST, "Returns hash fields and sets their expiry.", fields::hgetex),
    hash("hsetex", -6, STORE | FAST, "Sets hash fields with an optional expiry.", fields::hsetex),
    spec(Transactions, "multi", 1, MULTI, NONE, "Begins a transaction.", transactions::multi),
    spec(Transactions, "exec", 1, MULTI, NONE, "Runs the queued commands.", transactions::exec),
    spec(Transactions, "discard", 1, MULTI, NONE, "Aborts a transaction.", transactions::discard),
    spec(
        Transactions,
        "watch",
        -2,
        MULTI,
        ALL,
        "Makes the next EXEC abort if any of these keys changes.",
        transactions::watch,
    ),
    spec(
        Transactions,
        "unwatch",
        1,
        MULTI & !NO_QUEUE,
        NONE,
        "Stops watching all keys.",
        transactions::unwatch,
    ),
    family(
        Transactions,
        "flare.session",
        NO_SCRIPT | FAST,
        NONE,
        "Opens or closes a session for FLARE.ONCE.",
        &once::SESSION,
    ),
    spec(
        Transactions,
        "flare.once",
        -5,
        STORE,
        (5, 5, 1),
        "Deduplicates a write, given session, sequence number and first unacknowledged number.",
        once::once,
    ),
    generic("rename", 3, WRITE, (1, 2, 1), "Renames a key.", keys::rename),
    generic(
        "renamenx",
        3,
        WRITE | FAST,
        (1, 2, 1),
        "Renames a key if the destination does not exist.",
        keys::renamenx,
    ),
    generic("copy", -3, STORE, (1, 2, 1), "Copies a key.", keys::copy),
    generic("move", 3, WRITE | FAST, ONE, "Always fails: there is one database.", keys::move_key),
    family(
        Category::Generic,
        "object",
        READ,
        (2, 2, 1),
        "Inspects how a value is stored.",
        &objects::OBJECT,
    ),
    generic("dump", 2, READ, ONE, "Serializes a value in the Redis format.", dumps::dump),
    generic("restore", -4, STORE, ONE, "Creates a key from a DUMP payload.", dumps::restore),
    generic("randomkey", 1, READ, NONE, "Returns a random key led by this node.", keys::randomkey),
    generic("del", -2, WRITE, ALL, "Deletes keys.", keys::del),
    generic("unlink", -2, WRITE | FAST, ALL, "Deletes keys.", keys::del),
    generic("exists", -2, READ | FAST, ALL, "Counts the given keys that exist.", keys::exists),
    generic("touch", -2, READ | FAST, ALL, "Counts the given keys that exist.", keys::exists),
    generic("type", 2, READ | FAST, ONE, "Returns the type of a value.", keys::kind),
    generic("ttl", 2, READ | FAST, ONE, "Returns a key's TTL in seconds.", keys::ttl),
    generic("pttl", 2, READ | FAST, ONE, "Returns a key's TTL in milliseconds.", keys::pttl),
    generic(
        "expiretime",
        2,
        READ | FAST,
        ONE,
        "Returns a key's expiry in Unix seconds.",
        keys::expiretime,
    ),
    generic(
        "pexpiretime",
        2,
        READ | FAST,
        ONE,
        "Returns a key's expiry in Unix milliseconds.",
        keys::pexpiretime,
    ),
    generic("expire", -3, WRITE | FAST, ONE, "Sets a key's TTL in seconds.", keys::expire),
    generic("pexpire", -3, WRITE | FAST, ONE, "Sets a key's TTL in milliseconds.", keys::pexpire),
    generic(
        "expireat",
        -3,
        WRITE | FAST,
        ONE,
        "Sets a key's expiry in Unix seconds.",
        keys::expireat,
    ),
    generic(
        "pexpireat",
        -3,
        WRITE | FAST,
        ONE,
        "Sets a key's expiry in Unix milliseconds.",
        keys::pexpireat,
    ),
    generic("persist", 2, WRITE | FAST, ONE, "Removes a key's expiry.", keys::persist),
    generic("dbsize", 1, READ | FAST, NONE, "Counts keys in slots this node leads.", keys::dbsize),
    generic("scan", -2, READ, NONE, "Iterates over keys in slots this node leads.", keys::scan),
    generic(
        "keys",
        2,
        READ | DANGEROUS,
        NONE,
        "Returns the keys that match a pattern, in slots this node leads.",
        keys::keys,
    ),
    generic(
        "flushall",
        -1,
        WRITE | DANGEROUS,
        NONE,
        "Deletes all keys in slots this node leads.",
        keys::flush,
    ),
    generic(
        "flushdb",
        -1,
        WRITE | DANGEROUS,
        NONE,
        "Deletes all keys in slots this node leads.",
        keys::flush,
    ),
    other(Connection, "ping", -1, FAST, "Returns PONG or the given message.", connection::ping),
    other(Connection, "echo", 2, LOADING | STALE | FAST, "Returns its argument.", connection::echo),
    other(
        Connection,
        "hello",
        -1,
        SESSION,
        "Selects the RESP version and optionally authenticates.",
        connection::hello,
    ),
    other(Connection, "auth", -2, SESSION, "Authenticates with a password.", connection::auth),
    other(Connection, "quit", -1, SESSION | NO_QUEUE, "Closes the connection.", connection::quit),
    other(
        Connection,
        "reset",
        1,
        SESSION | NO_QUEUE,
        "Restores the connection's initial state.",
        connection::reset,
    ),
    other(
        Connection,
        "select",
        2,
        LOADING | STALE | FAST,
        "Selects a database. Only database 0 exists.",
        connection::select,
    ),
    family(
        Connection,
        "client",
        NO_SCRIPT | LOADING | STALE,
        NONE,
        "Inspects and manages client connections.",
        &clients::CLIENT,
    ),
    Spec {
        subs: &introspection::COMMAND,
        ..other(
            Connection,
            "command",
            -1,
            LOADING | STALE,
            "Describes the supported commands.",
            introspection::command,
        )
    },
    other(
        Server,
        "info",
        -1,
        LOADING | STALE | DANGEROUS,
        "Returns this node's status and statistics.",
        server::info,
    ),
    family(
        Server,
        "config",
        NO_SCRIPT | LOADING | STALE,
        NONE,
        "Reads and changes this node's runtime parameters.",
        &config::CONFIG,
    ),
    other(
        Server,
        "time",
        1,
        LOADING | STALE | FAST,
        "Returns this node's Unix time.",
        server::time,
    ),
    other(
        Server,
        "role",
        1,
        NO_SCRIPT | LOADING | STALE | FAST,
        "Returns the replication role, which is master on every node.",
        server::role,
    ),
    family(Server, "module", NO_SCRIPT, NONE, "Lists modules (always empty).", &server::MODULE),
    other(
        Connection,
        "wait",
        3,
        0,
        "Returns at once the number of followers guaranteed to have each acknowledged write.",
        server::wait,
    ),
    other(
        Connection,
        "waitaof",
        4,
        0,
        "Returns at once the local and follower counts of durable copies of acknowledged writes.",
        server::waitaof,
    ),
    family(Server, "memory", READ, (2, 2, 1), "Reports a key's memory usage.", &objects::MEMORY),
    family(
        Server,
        "slowlog",
        LOADING | STALE | DANGEROUS,
        NONE,
        "Reads or clears the log of slow commands.",
        &latency::SLOWLOG,
    ),
    family(
        Server,
        "latency",
        NO_SCRIPT | LOADING | STALE | DANGEROUS,
        NONE,
        "Reports command latency.",
        &latency::LATENCY,
    ),
    Spec {
        subs: &cluster::CLUSTER,
        ..other(Cluster, "cluster", -2, LOADING | STALE, "Reports the topology.", cluster::run)
    },
    other(
        Cluster,
        "readonly",
        1,
        LOADING | STALE | FAST,
        "Allows follower reads with bounded staleness on this connection.",
        connection::readonly,
    ),
    other(
        Cluster,
        "readwrite",
        1,
        LOADING | STALE | FAST,
        "Restores linearizable reads from the leader on this connection.",
        connection::readwrite,
    ),
    other(Cluster, "asking", 1, FAST, "Accepted for compatibility; no effect.", connection::asking),
    family(
        Cluster,
        "flare.admin",
        NO_SCRIPT | LOADING | STALE | DANGEROUS,
        NONE,
        "Runs the low-level cluster operations used by flaredb admin.",
        &admin::ADMIN,
    ),
];
