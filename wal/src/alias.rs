//! Keeps the names of earlier releases working. It is internal to the workspace's crates, and its
//! API may change in any release.
//!
//! An alias has the attributes `doc(hidden)` and `cfg_attr(doc, deprecated)`. The second makes
//! cargo-semver-checks count a hidden item as public, and causes no warning in a user's build.
//!
//! A renamed trait method may be implemented under one name and called under the other, so each
//! default calls the other method. The alias does so through [`forward`], which ends the cycle.

use std::any::type_name;
use std::cell::Cell;

/// The address of a receiver, and the name of a closure type, which includes the receiver's type
/// and the method. A wrapper may have the address or the type of its inner value, but not both.
type Call = (*const (), &'static str);

thread_local! {
    /// The innermost [`forward`] in progress.
    static CURRENT: Cell<Option<Call>> = const { Cell::new(None) };
    static IS_CHUNK_MISSING: Cell<bool> = const { Cell::new(false) };
}

/// Restores the enclosing call, also after a panic.
struct Enclosing(Option<Call>);

impl Drop for Enclosing {
    #[inline]
    fn drop(&mut self) {
        CURRENT.set(self.0);
    }
}

/// Calls the `standard` method from the default of its alias. Returns `None` if that very call has
/// led back here, because `receiver` implements neither name.
#[inline]
pub fn forward<T: ?Sized, R, F: FnOnce() -> R>(receiver: *const T, standard: F) -> Option<R> {
    let call = Some((receiver.cast(), type_name::<F>()));
    let enclosing = Enclosing(CURRENT.replace(call));
    (enclosing.0 != call).then(standard)
}

/// The result of `snapshot_chunk` if neither name is implemented. It does not panic, because
/// released callers expect `false`.
pub fn missing_chunk() -> bool {
    IS_CHUNK_MISSING.set(true);
    false
}

/// Calls a state machine's `snapshot_chunk` for a snapshot that will replace the log.
///
/// # Panics
/// If the method is not implemented, so that the snapshot would lack the state.
pub fn require_chunk(
    chunk: &mut Vec<u8>,
    snapshot_chunk: impl FnOnce(&mut Vec<u8>) -> bool,
) -> bool {
    IS_CHUNK_MISSING.set(false);
    let has_more = snapshot_chunk(chunk);
    assert!(
        has_more || !chunk.is_empty() || !IS_CHUNK_MISSING.get(),
        "begin_snapshot returned true, but the state machine does not implement snapshot_chunk"
    );
    has_more
}

/// Declares a getter and a builder method with the standard name of a public field.
#[doc(hidden)]
#[macro_export]
macro_rules! renamed_fields {
    ($($(#[$doc:meta])+ $field:ident as $get:ident, $with:ident: $type:ty;)+) => {$(
        $(#[$doc])+
        #[inline]
        #[must_use]
        pub const fn $get(&self) -> $type {
            self.$field
        }

        #[doc = concat!("Sets [`Self::", stringify!($get), "`].")]
        #[must_use]
        pub const fn $with(mut self, value: $type) -> Self {
            self.$field = value;
            self
        }
    )+};
}
