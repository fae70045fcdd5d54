//! Store errors. Messages that etcd also has must stay identical, because clients match on them.

/// The store rejected a request. Its state is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The key is empty.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// `ignore_value` or `ignore_lease` was set for a key that does not exist.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// A value was given together with `ignore_value`.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// A lease was given together with `ignore_lease`.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// Two operations of a transaction write the same key.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// A transaction has more than 128 operations in one list.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    /// The range results of a transaction exceed 256 MiB.
    #[error("etcdserver: the response would be longer than 256 MiB; ask for fewer ranges at once")]
    TooLong,
    /// The requested revision has been compacted.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// The requested revision is newer than the current one.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// The lease does not exist or has expired.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// A lease with this ID already exists.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// The TTL exceeds 9,000,000,000 seconds.
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// The member does not exist.
    #[error("etcdserver: member not found")]
    MemberNotFound,
    /// The command cannot be decoded, presumably because a newer version wrote it.
    #[error("etcdserver: unknown command; run the same version on all members")]
    Unknown,
}
