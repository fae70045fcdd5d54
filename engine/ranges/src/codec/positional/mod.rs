//! Values in postcard, which has neither names nor types. They may be recursive, and must not
//! overflow the stack.
//!
//! The *depth* of a value is the number of structs, variants, options and collections around it.
//! Any thread has the stack for [`DEPTH_MAX`]. Entries of format 1, and the rows that they have
//! written, may be deeper. Such a value interrupts its request, which [`with_enough_stack`] repeats
//! on a thread with a larger stack. So only the depth decides an outcome, and never the stack.

mod de;
mod ser;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::{io, thread};

use serde::Serialize;
use serde::de::DeserializeOwned;

use self::de::Decoding;
use self::ser::Encoding;
use super::CodecError;
use crate::limits::DEPTH_MAX;
use crate::wire;

const FIRST_STACK_BYTES: usize = 32 << 20;
const STACK_GROWTH: usize = 4;
/// Postcard discards the text of an error, so [`Guard`] records the cause.
const TOO_DEEP: &str = "too deep";

thread_local! {
    /// On a thread of [`with_enough_stack`]: the lowest stack address for a deep value.
    static STACK_END: Cell<Option<usize>> = const { Cell::new(None) };
    /// A value within its limit has failed for lack of stack.
    static LACKS_STACK: Cell<bool> = const { Cell::new(false) };
}

pub(super) fn encode<T: Serialize + ?Sized>(
    subject: &str,
    value: &T,
    depth_max: usize,
    out: &mut Vec<u8>,
) -> Result<(), CodecError> {
    let guard = Guard::new(depth_max);
    let encoded = wire::try_append(out, &Encoding::new(value, guard.root()));
    guard.finish(subject)?;
    encoded.map_err(|error| {
        CodecError::Malformed(format!("failed to encode the {subject} with postcard: {error}"))
    })
}

pub(super) fn decode<T: DeserializeOwned>(
    subject: &str,
    bytes: &[u8],
    depth_max: usize,
) -> Result<T, CodecError> {
    let (guard, mut decoder) = (Guard::new(depth_max), postcard::Deserializer::from_bytes(bytes));
    let decoded = T::deserialize(Decoding::new(&mut decoder, guard.root()));
    guard.finish(subject)?;
    let cause = match decoded.and_then(|value| Ok((value, decoder.finalize()?))) {
        Ok((value, [])) => return Ok(value),
        Ok(_) => "it is longer than its type",
        Err(postcard::Error::WontImplement) => "postcard cannot read untagged or flattened types",
        Err(postcard::Error::DeserializeUnexpectedEnd) => "it is shorter than its type",
        Err(_) => "it is not a value of its type",
    };
    let name = std::any::type_name::<T>();
    Err(CodecError::Malformed(format!("failed to decode the {subject} as `{name}`: {cause}")))
}

/// Calls `run`, and returns its result unless one of its values has lacked stack.
#[inline]
pub(crate) fn on_this_stack<T>(run: impl FnOnce() -> T) -> Option<T> {
    LACKS_STACK.set(false);
    let result = run();
    (!LACKS_STACK.get()).then_some(result)
}

/// Calls `run` until none of its values has lacked stack. A call that has must fail without
/// effects. Only the first call is on this thread.
#[inline]
pub(crate) fn with_enough_stack<T: Send>(
    mut run: impl FnMut() -> io::Result<T> + Send,
) -> io::Result<T> {
    LACKS_STACK.set(false);
    let result = run();
    if LACKS_STACK.get() { on_larger_stacks(&mut run) } else { result }
}

#[cold]
fn on_larger_stacks<T: Send>(run: &mut (dyn FnMut() -> io::Result<T> + Send)) -> io::Result<T> {
    let mut stack_bytes = FIRST_STACK_BYTES;
    loop {
        stack_bytes = engine::internal::stack_bytes_at_least(stack_bytes);
        let result = thread::scope(|scope| {
            let builder = thread::Builder::new().name("deep-value".into()).stack_size(stack_bytes);
            let thread = builder.spawn_scoped(scope, || {
                // The other half is for the service's own recursion.
                STACK_END.set(Some(stack_address().saturating_sub(stack_bytes / 2)));
                on_this_stack(&mut *run)
            })?;
            io::Result::Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })?;
        if let Some(result) = result {
            return result;
        }
        stack_bytes = stack_bytes.saturating_mul(STACK_GROWTH);
    }
}

/// Returns whether a value of the current call of [`with_enough_stack`] has lacked stack. The call
/// is then repeated, also if the service has ignored that failure.
#[inline]
pub(crate) fn has_lacked_stack() -> bool {
    LACKS_STACK.get()
}

/// Returns about the top of the stack, which grows downwards.
#[inline(never)]
fn stack_address() -> usize {
    let local = 0_u8;
    std::hint::black_box(&raw const local).addr()
}

/// Limits the depth of one value.
struct Guard {
    depth_max: usize,
    has_refused: Cell<bool>,
}

impl Guard {
    fn new(depth_max: usize) -> Self {
        Self { depth_max, has_refused: Cell::new(false) }
    }

    fn root(&self) -> Level<'_> {
        Level { guard: self, depth: 0 }
    }

    #[cold]
    fn allows_deep(&self, depth: usize) -> bool {
        let is_within_limit = depth <= self.depth_max;
        if is_within_limit && STACK_END.get().is_some_and(|end| stack_address() > end) {
            return true;
        }
        LACKS_STACK.set(LACKS_STACK.get() || is_within_limit);
        self.has_refused.set(true);
        false
    }

    /// Fails if any part was refused, also if the value's type has ignored that error.
    #[inline]
    fn finish(&self, subject: &str) -> Result<(), CodecError> {
        if self.has_refused.get() {
            Err(CodecError::too_deep(subject, self.depth_max))
        } else {
            Ok(())
        }
    }
}

/// The depth of a part of a value.
#[derive(Clone, Copy)]
struct Level<'a> {
    guard: &'a Guard,
    depth: usize,
}

impl Level<'_> {
    #[inline]
    fn deeper(self) -> Self {
        Self { depth: self.depth + 1, ..self }
    }

    #[inline]
    fn is_allowed(self) -> bool {
        self.depth <= DEPTH_MAX || self.guard.allows_deep(self.depth)
    }
}
