//! The command table: name, arity, flags, key positions, summary and handler.
//!
//! Clients read it through COMMAND, and some refuse to send commands that it does not list.

use super::spec::{
    AT_ONCE, BUSY, DANGEROUS, FAST, GIVES, LOADING, MEMORY, NO_AUTH, NO_SCRIPT, READ, STALE, Spec,
    Topic, WRITE,
};
use super::{
    Call, Executed, Sub, admin, clients, cluster, config, connection, dispatch, dumps, fields,
    hashes, introspection, keys, latency, objects, once, server, strings, transactions,
};
use crate::state::command_stats::COMMAND_COUNT;

/// Where the keys are: first, last, step.
type Keys = (usize, isize, usize);
const NONE: Keys = (0, 0, 0);
const ONE: Keys = (1, 1, 1);
const ALL: Keys = (1, -1, 1);
const PAIRS: Keys = (1, -1, 2);

const SESSION: u16 = NO_SCRIPT | LOADING | STALE | FAST | NO_AUTH | BUSY;
const MULTI: u16 = NO_SCRIPT | LOADING | STALE | FAST | BUSY | AT_ONCE;
const STORE: u16 = WRITE | MEMORY;

type Run = fn(&mut Call<'_>) -> Executed;

const fn spec(
    topic: Topic,
    name: &'static str,
    arity: i8,
    flags: u16,
    keys: Keys,
    summary: &'static str,
    run: Run,
) -> Spec {
    let (first_key, last_key, key_step) = keys;
    Spec {
        number: 0,
        name,
        arity,
        flags,
        first_key,
        last_key,
        key_step,
        topic,
        summary,
        subs: &[],
        run,
    }
}

const fn string(
    name: &'static str,
    arity: i8,
    flags: u16,
    keys: Keys,
    summary: &'static str,
    run: Run,
) -> Spec {
    spec(Topic::String, name, arity, flags, keys, summary, run)
}

const fn hash(name: &'static str, arity: i8, flags: u16, summary: &'static str, run: Run) -> Spec {
    spec(Topic::Hash, name, arity, flags, ONE, summary, run)
}

const fn generic(
    name: &'static str,
    arity: i8,
    flags: u16,
    keys: Keys,
    summary: &'static str,
    run: Run,
) -> Spec {
    spec(Topic::Generic, name, arity, flags, keys, summary, run)
}

const fn other(
    topic: Topic,
    name: &'static str,
    arity: i8,
    flags: u16,
    summary: &'static str,
    run: Run,
) -> Spec {
    spec(topic, name, arity, flags, NONE, summary, run)
}

/// A command that is the name of several.
const fn family(
    topic: Topic,
    name: &'static str,
    flags: u16,
    keys: Keys,
    summary: &'static str,
    subs: &'static [Sub],
) -> Spec {
    Spec { subs, ..spec(topic, name, -2, flags, keys, summary, dispatch) }
}

/// Gives each command its place.
const fn numbered<const N: usize>(mut specs: [Spec; N]) -> [Spec; N] {
    let mut place = 0;
    while place < N {
        specs[place].number = place as u8;
        place += 1;
    }
    specs
}

use Topic::{Cluster, Connection, Server, Transactions};

pub(crate) static SPECS: [Spec; COMMAND_COUNT] = numbered([
    string("get", 2, READ | FAST, ONE, "Gives a value.", strings::get),
    string(
        "set",
        -3,
        STORE | GIVES,
        ONE,
        "Sets a value, on conditions and for a time if wanted.",
        strings::set,
    ),
    string("setnx", 3, STORE | FAST, ONE, "Sets a value if the key is absent.", strings::setnx),
    string("setex", 4, STORE, ONE, "Sets a value for some seconds.", strings::setex),
    string("psetex", 4, STORE, ONE, "Sets a value for some milliseconds.", strings::psetex),
    string(
        "getset",
        3,
        STORE | FAST | GIVES,
        ONE,
        "Sets a value and gives the old one.",
        strings::getset,
    ),
    string(
        "getdel",
        2,
        WRITE | FAST | GIVES,
        ONE,
        "Gives a value and removes the key.",
        strings::getdel,
    ),
    string(
        "getex",
        -2,
        WRITE | FAST | GIVES,
        ONE,
        "Gives a value and sets when the key dies.",
        strings::getex,
    ),
    string("delex", -2, WRITE | FAST, ONE, "Removes a key that has this value.", strings::delex),
    string("delifeq", 3, WRITE | FAST, ONE, "Removes a key of this value.", strings::delifeq),
    string("append", 3, STORE | FAST, ONE, "Appends to a value.", strings::append),
    string("strlen", 2, READ | FAST, ONE, "Gives the length of a value.", strings::strlen),
    string("getrange", 4, READ, ONE, "Gives a part of a value.", strings::getrange),
    string("substr", 4, READ, ONE, "Gives a part of a value.", strings::getrange),
    string("setrange", 4, STORE, ONE, "Overwrites a part of a value.", strings::setrange),
    string("incr", 2, STORE | FAST, ONE, "Adds one to an integer.", strings::incr),
    string("decr", 2, STORE | FAST, ONE, "Takes one from an integer.", strings::decr),
    string("incrby", 3, STORE | FAST, ONE, "Adds to an integer.", strings::incrby),
    string("decrby", 3, STORE | FAST, ONE, "Takes from an integer.", strings::decrby),
    string("incrbyfloat", 3, STORE | FAST, ONE, "Adds to a float.", strings::incrbyfloat),
    string("mget", -2, READ | FAST, ALL, "Gives values of keys of one slot.", strings::mget),
    string(
        "mset",
        -3,
        STORE,
        PAIRS,
        "Sets values of keys of one slot, all or none.",
        strings::mset,
    ),
    string(
        "msetnx",
        -3,
        STORE,
        PAIRS,
        "Sets values of keys of one slot if all are absent.",
        strings::msetnx,
    ),
    hash("hset", -4, STORE | FAST, "Sets fields of a hash.", hashes::hset),
    hash("hmset", -4, STORE | FAST, "Sets fields of a hash.", hashes::hmset),
    hash("hsetnx", 4, STORE | FAST, "Sets a field of a hash if it is absent.", hashes::hsetnx),
    hash("hget", 3, READ | FAST, "Gives a field of a hash.", hashes::hget),
    hash("hmget", -3, READ | FAST, "Gives fields of a hash.", hashes::hmget),
    hash("hgetall", 2, READ, "Gives all fields of a hash with their names.", hashes::hgetall),
    hash("hkeys", 2, READ, "Gives the names of all fields of a hash.", hashes::hkeys),
    hash("hvals", 2, READ, "Gives all fields of a hash.", hashes::hvals),
    hash("hlen", 2, READ | FAST, "Counts the fields of a hash.", hashes::hlen),
    hash("hexists", 3, READ | FAST, "Tells whether a hash has a field.", hashes::hexists),
    hash("hstrlen", 3, READ | FAST, "Gives the length of a field.", hashes::hstrlen),
    hash("hdel", -3, WRITE | FAST, "Removes fields of a hash.", hashes::hdel),
    hash("hincrby", 4, STORE | FAST, "Adds to an integer in a hash.", hashes::hincrby),
    hash("hincrbyfloat", 4, STORE | FAST, "Adds to a float in a hash.", hashes::hincrbyfloat),
    hash("hrandfield", -2, READ, "Gives fields of a hash, drawn at random.", hashes::hrandfield),
    hash("hscan", -3, READ, "Gives the fields of a hash, page by page.", hashes::hscan),
    hash("hexpire", -6, WRITE | FAST, "Lets fields die in some seconds.", fields::hexpire),
    hash("hpexpire", -6, WRITE | FAST, "Lets fields die in some milliseconds.", fields::hpexpire),
    hash(
        "hexpireat",
        -6,
        WRITE | FAST,
        "Lets fields die at a second since 1970.",
        fields::hexpireat,
    ),
    hash(
        "hpexpireat",
        -6,
        WRITE | FAST,
        "Lets fields die at a millisecond since 1970.",
        fields::hpexpireat,
    ),
    hash("hpersist", -5, WRITE | FAST, "Lets fields live for ever.", fields::hpersist),
    hash("httl", -5, READ | FAST, "Tells for how many seconds fields will live.", fields::httl),
    hash(
        "hpttl",
        -5,
        READ | FAST,
        "Tells for how many milliseconds fields will live.",
        fields::hpttl,
    ),
    hash("hexpiretime", -5, READ | FAST, "Tells in which second fields die.", fields::hexpiretime),
    hash(
        "hpexpiretime",
        -5,
        READ | FAST,
        "Tells in which millisecond fields die.",
        fields::hpexpiretime,
    ),
    hash("hgetdel", -5, WRITE | FAST, "Gives fields and removes them.", fields::hgetdel),
    hash("hgetex", -5, WRITE | FAST, "Gives fields and sets when they die.", fields::hgetex),
    hash("hsetex", -6, STORE | FAST, "Sets fields for a time.", fields::hsetex),
    spec(Transactions, "multi", 1, MULTI, NONE, "Begins a transaction.", transactions::multi),
    spec(Transactions, "exec", 1, MULTI, NONE, "Takes all its steps at once.", transactions::exec),
    spec(Transactions, "discard", 1, MULTI, NONE, "Gives it up.", transactions::discard),
    spec(
        Transactions,
        "watch",
        -2,
        MULTI,
        ALL,
        "Lets the next transaction depend on keys of one slot.",
        transactions::watch,
    ),
    spec(
        Transactions,
        "unwatch",
        1,
        MULTI & !AT_ONCE,
        NONE,
        "Lets it depend on none.",
        transactions::unwatch,
    ),
    family(
        Transactions,
        "flare.session",
        NO_SCRIPT | FAST,
        NONE,
        "Opens a session of writes that take effect once, or closes it.",
        &once::SESSION,
    ),
    spec(
        Transactions,
        "flare.once",
        -5,
        STORE,
        (5, 5, 1),
        "Lets a write take effect once: session, its number, the first without an answer, command.",
        once::once,
    ),
    generic("rename", 3, WRITE, (1, 2, 1), "Gives a value another key.", keys::rename),
    generic(
        "renamenx",
        3,
        WRITE | FAST,
        (1, 2, 1),
        "Gives a value another key if that is absent.",
        keys::renamenx,
    ),
    generic("copy", -3, STORE, (1, 2, 1), "Gives another key the same value.", keys::copy),
    family(
        Topic::Generic,
        "object",
        READ,
        (2, 2, 1),
        "Tells how a value is kept.",
        &objects::OBJECT,
    ),
    generic("dump", 2, READ, ONE, "Gives what a key holds as Redis keeps it.", dumps::dump),
    generic("restore", -4, STORE, ONE, "Sets a key to what DUMP gave.", dumps::restore),
    generic("randomkey", 1, READ, NONE, "Gives some key that this node leads.", keys::randomkey),
    generic("del", -2, WRITE, ALL, "Removes keys of one slot.", keys::del),
    generic("unlink", -2, WRITE | FAST, ALL, "Removes keys of one slot.", keys::del),
    generic("exists", -2, READ | FAST, ALL, "Counts which of the keys are there.", keys::exists),
    generic("touch", -2, READ | FAST, ALL, "Counts which of the keys are there.", keys::exists),
    generic("type", 2, READ | FAST, ONE, "Names the type of a value.", keys::kind),
    generic("ttl", 2, READ | FAST, ONE, "Tells for how many seconds a key will live.", keys::ttl),
    generic(
        "pttl",
        2,
        READ | FAST,
        ONE,
        "Tells for how many milliseconds a key will live.",
        keys::pttl,
    ),
    generic(
        "expiretime",
        2,
        READ | FAST,
        ONE,
        "Tells in which second a key dies.",
        keys::expiretime,
    ),
    generic(
        "pexpiretime",
        2,
        READ | FAST,
        ONE,
        "Tells in which millisecond a key dies.",
        keys::pexpiretime,
    ),
    generic("expire", -3, WRITE | FAST, ONE, "Lets a key die in some seconds.", keys::expire),
    generic(
        "pexpire",
        -3,
        WRITE | FAST,
        ONE,
        "Lets a key die in some milliseconds.",
        keys::pexpire,
    ),
    generic(
        "expireat",
        -3,
        WRITE | FAST,
        ONE,
        "Lets a key die at a second since 1970.",
        keys::expireat,
    ),
    generic(
        "pexpireat",
        -3,
        WRITE | FAST,
        ONE,
        "Lets a key die at a millisecond since 1970.",
        keys::pexpireat,
    ),
    generic("persist", 2, WRITE | FAST, ONE, "Lets a key live for ever.", keys::persist),
    generic("dbsize", 1, READ | FAST, NONE, "Counts the keys this node leads.", keys::dbsize),
    generic("scan", -2, READ, NONE, "Gives the keys this node leads, page by page.", keys::scan),
    generic(
        "keys",
        2,
        READ | DANGEROUS,
        NONE,
        "Gives all keys this node leads that match.",
        keys::keys,
    ),
    generic(
        "flushall",
        -1,
        WRITE | DANGEROUS,
        NONE,
        "Removes all keys this node leads.",
        keys::flush,
    ),
    generic(
        "flushdb",
        -1,
        WRITE | DANGEROUS,
        NONE,
        "Removes all keys this node leads.",
        keys::flush,
    ),
    other(Connection, "ping", -1, FAST, "Answers.", connection::ping),
    other(Connection, "echo", 2, LOADING | STALE | FAST, "Says the same again.", connection::echo),
    other(Connection, "hello", -1, SESSION, "Chooses the protocol and logs in.", connection::hello),
    other(Connection, "auth", -2, SESSION, "Logs in.", connection::auth),
    other(Connection, "quit", -1, SESSION | AT_ONCE, "Closes the connection.", connection::quit),
    other(
        Connection,
        "reset",
        1,
        SESSION | AT_ONCE,
        "Makes the connection like new.",
        connection::reset,
    ),
    other(
        Connection,
        "select",
        2,
        LOADING | STALE | FAST,
        "Chooses database 0, the only one.",
        connection::select,
    ),
    family(
        Connection,
        "client",
        NO_SCRIPT | LOADING | STALE,
        NONE,
        "About connections.",
        &clients::CLIENT,
    ),
    Spec {
        subs: &introspection::COMMAND,
        ..other(
            Connection,
            "command",
            -1,
            LOADING | STALE,
            "About commands.",
            introspection::command,
        )
    },
    other(
        Server,
        "info",
        -1,
        LOADING | STALE | DANGEROUS,
        "Tells how the server is.",
        server::info,
    ),
    family(Server, "config", NO_SCRIPT | LOADING | STALE, NONE, "About settings.", &config::CONFIG),
    other(Server, "time", 1, LOADING | STALE | FAST, "Tells the time.", server::time),
    other(
        Server,
        "role",
        1,
        NO_SCRIPT | LOADING | STALE | FAST,
        "Tells that this node leads, as each does.",
        server::role,
    ),
    family(Server, "module", NO_SCRIPT, NONE, "About modules: there are none.", &server::MODULE),
    other(
        Connection,
        "wait",
        3,
        NO_SCRIPT,
        "Tells how many replicas have what was written.",
        server::wait,
    ),
    other(
        Connection,
        "waitaof",
        4,
        NO_SCRIPT,
        "Tells where what was written is durable.",
        server::waitaof,
    ),
    family(Server, "memory", READ, (2, 2, 1), "Tells what a key takes.", &objects::MEMORY),
    family(
        Server,
        "slowlog",
        LOADING | STALE | DANGEROUS,
        NONE,
        "Gives the latest slow commands.",
        &latency::SLOWLOG,
    ),
    family(
        Server,
        "latency",
        NO_SCRIPT | LOADING | STALE | DANGEROUS,
        NONE,
        "Tells how long commands take.",
        &latency::LATENCY,
    ),
    family(Cluster, "cluster", LOADING | STALE, NONE, "About the cluster.", &cluster::CLUSTER),
    other(
        Cluster,
        "readonly",
        1,
        LOADING | STALE | FAST,
        "Lets replicas answer reads from a state that may be a little old.",
        connection::readonly,
    ),
    other(
        Cluster,
        "readwrite",
        1,
        LOADING | STALE | FAST,
        "Lets only leaders answer reads, from the latest state.",
        connection::readwrite,
    ),
    other(Cluster, "asking", 1, FAST, "Accepted.", connection::ok),
    family(
        Cluster,
        "flare.admin",
        NO_SCRIPT | LOADING | STALE | DANGEROUS,
        NONE,
        "Steps of an operator; see flaredb admin.",
        &admin::ADMIN,
    ),
]);
