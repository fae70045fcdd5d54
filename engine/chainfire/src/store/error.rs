//! What the store refuses. The texts are etcd's: clients tell errors apart by them.

/// Why a request was refused. State unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// There is no empty key. State unchanged.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// The value that was to be kept does not exist. State unchanged.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// A value was given that was to be ignored. State unchanged.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// A lease was given that was to be ignored. State unchanged.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// Two operations of a transaction write the same key. State unchanged.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// A transaction has more than 128 operations in one list. State unchanged.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    /// The ranges of a transaction find too much together. State unchanged.
    #[error("etcdserver: the response would be longer than 256 MiB; ask for fewer ranges at once")]
    TooLong,
    /// What is asked for was forgotten. State unchanged.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// What is asked for is yet to come. State unchanged.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// There is no such lease, or it has ended. State unchanged.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// There is such a lease already. State unchanged.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// Nobody waits so long. State unchanged.
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// There is no such member. State unchanged.
    #[error("etcdserver: member not found")]
    MemberNotFound,
    /// A command that this version does not know: a later one wrote it. State unchanged.
    #[error("etcdserver: unknown command; run the same version on all members")]
    Unknown,
}
