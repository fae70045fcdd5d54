//! The ACL categories of commands.

/// A set of categories. Bit `n` stands for `NAMES[n]`.
pub(crate) type Categories = u32;

/// The categories of Redis, in its order.
pub(crate) const NAMES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// Returns the category with this name, in any case, or the empty set.
pub(crate) const fn category(name: &[u8]) -> Categories {
    let mut bit = 0;
    while bit < NAMES.len() {
        let (known, mut at) = (NAMES[bit].as_bytes(), 0);
        while at < known.len() && at < name.len() && known[at] == name[at].to_ascii_lowercase() {
            at += 1;
        }
        if at == known.len() && at == name.len() {
            return 1 << bit;
        }
        bit += 1;
    }
    0
}

pub(crate) fn names(set: Categories) -> impl Iterator<Item = &'static str> {
    NAMES.into_iter().enumerate().filter(move |(bit, _)| set >> bit & 1 == 1).map(|(_, name)| name)
}
