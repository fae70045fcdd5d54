//! Writes the reply of a collection command as RESP, in the client's protocol version.
//!
//! A query may run in steps, during which its keys do not change. Each step runs the command again,
//! and [`Reply::elements`] continues where the previous one stopped.

use super::set::combined::Stage;
use super::{Error, Result};
use crate::database::Database;
use crate::kv::format::answer::{error, written};
use crate::kv::format::entry::UNSTAGED_BYTES_MAX;
use crate::kv::partition::read::ANSWER_BYTES_MAX;
use crate::resp::{Version, Writer};

/// The elements that one step of a query reads or writes.
pub(crate) const STEP_ELEMENTS: u64 = 4096;
/// In RESP, a string takes at least this many bytes besides its own.
pub(crate) const FRAMING_BYTES: usize = 6;

/// The state that a query keeps between two steps.
#[derive(Debug, Default)]
pub(crate) struct Suspended {
    /// The elements written so far.
    elements: u64,
    stage: Option<Box<Stage>>,
}

impl Suspended {
    /// A step also ends once it has written this many bytes.
    pub(crate) const STEP_BYTES: usize = 1 << 20;
}

/// The current step of a query.
#[derive(Debug)]
struct Step {
    progress: Suspended,
    /// The elements and the length of the output before this step.
    begun: (u64, usize),
    is_suspended: bool,
}

/// One [`Answer::Written`](crate::kv::Answer::Written) under construction.
#[derive(Debug)]
pub(crate) struct Reply<'a> {
    writer: Writer<'a>,
    start: usize,
    bytes_max: usize,
    /// `None` if the command runs at once.
    step: Option<Step>,
}

/// Offers those methods of the [`Writer`] that write a few bytes at most.
macro_rules! delegate {
    ($($name:ident($($arg:ident: $type:ty)?)),+) => {$(
        pub(crate) fn $name(&mut self $(, $arg: $type)?) {
            self.writer.$name($($arg)?);
        }
    )+};
}

impl<'a> Reply<'a> {
    /// Appends what `write` replies, or only its error.
    pub(crate) fn build(
        out: &'a mut Vec<u8>,
        is_resp3: bool,
        write: impl FnOnce(&mut Reply<'_>) -> Result<()>,
    ) {
        let start = out.len();
        written(out, b"");
        Reply::new(out, is_resp3, start, None).run(write);
    }

    /// Like [`Reply::build`], but may suspend a long reply. `out` has the output of the earlier
    /// steps and nothing else.
    pub(crate) fn build_step(
        out: &'a mut Vec<u8>,
        is_resp3: bool,
        from: Option<Suspended>,
        write: impl FnOnce(&mut Reply<'_>) -> Result<()>,
    ) -> Option<Suspended> {
        if from.is_none() {
            written(out, b"");
        }
        let progress = from.unwrap_or_default();
        let step = Step { begun: (progress.elements, out.len()), progress, is_suspended: false };
        Reply::new(out, is_resp3, 0, Some(step)).run(write)
    }

    fn new(out: &'a mut Vec<u8>, is_resp3: bool, start: usize, step: Option<Step>) -> Self {
        let writer = Writer::new(out, if is_resp3 { Version::Three } else { Version::Two });
        Self { writer, start, bytes_max: ANSWER_BYTES_MAX, step }
    }

    fn run(mut self, write: impl FnOnce(&mut Reply<'_>) -> Result<()>) -> Option<Suspended> {
        if let Err(failure) = write(&mut self) {
            self.writer.out.truncate(self.start);
            error(self.writer.out, failure.text());
            return None;
        }
        self.step.filter(|step| step.is_suspended).map(|step| step.progress)
    }

    /// Writes the elements of an array or set, whose header is all that the command has written.
    /// Nothing may follow. `from` returns the elements after the given number of them.
    pub(crate) fn elements<T, I: IntoIterator<Item = T>>(
        &mut self,
        from: impl FnOnce(u64) -> I,
        write: impl Fn(&mut Self, T) -> Result<()>,
    ) -> Result<()> {
        for element in from(self.begin_elements()) {
            if self.is_step_full() {
                self.step.iter_mut().for_each(|step| step.is_suspended = true);
                break;
            }
            write(self, element)?;
            self.count_element();
        }
        Ok(())
    }

    /// Returns the number of elements written so far. If there are any, drops the repeated header.
    pub(super) fn begin_elements(&mut self) -> u64 {
        let Some(Step { begun: (elements @ 1.., bytes), .. }) = self.step else { return 0 };
        self.writer.out.truncate(bytes);
        elements
    }

    #[inline]
    pub(super) fn count_element(&mut self) {
        self.step.iter_mut().for_each(|step| step.progress.elements += 1);
    }

    #[inline]
    pub(super) fn is_step_full(&self) -> bool {
        self.step.as_ref().is_some_and(|Step { progress, begun: (elements, bytes), .. }| {
            progress.elements - elements >= STEP_ELEMENTS
                || self.writer.out.len() - bytes >= Suspended::STEP_BYTES
        })
    }

    pub(super) fn has_steps(&self) -> bool {
        self.step.is_some()
    }

    /// Ends this step. The next one gets `stage` from [`Reply::resume`].
    pub(super) fn suspend(&mut self, stage: Stage) {
        let Some(step) = &mut self.step else { unreachable!("only a query in steps is suspended") };
        (step.progress.stage, step.is_suspended) = (Some(Box::new(stage)), true);
    }

    pub(super) fn resume(&mut self) -> Option<Stage> {
        self.step.as_mut()?.progress.stage.take().map(|stage| *stage)
    }

    /// Fails if `count` strings with this total length are certain to exceed the limit.
    pub(super) fn check_room(&self, count: u64, bytes: usize) -> Result<()> {
        // The limit does not count the framing of the last string.
        let framing = FRAMING_BYTES * count.saturating_sub(1) as usize;
        if count > 1 && bytes + framing > self.bytes_max { Err(Error::TOO_LONG) } else { Ok(()) }
    }

    /// Lowers the size at which [`Reply::bulk`] fails.
    pub(super) fn limit(&mut self, bytes_max: usize) {
        self.bytes_max = self.bytes_max.min(bytes_max);
    }

    pub(crate) fn is_resp3(&self) -> bool {
        self.writer.version == Version::Three
    }

    pub(crate) fn ok(&mut self) {
        self.writer.status("OK");
    }

    pub(crate) fn status(&mut self, word: &str) {
        self.writer.status(word);
    }

    /// Fails if the whole reply would exceed 32 MiB.
    pub(crate) fn bulk(&mut self, bytes: &[u8]) -> Result<()> {
        let before = self.writer.out.len() - self.start;
        if before + bytes.len() > self.bytes_max {
            // Any one element can be read. Those before command version 14 cannot get here.
            if before > UNSTAGED_BYTES_MAX || self.bytes_max != ANSWER_BYTES_MAX {
                return Err(Error::TOO_LONG);
            }
            self.bytes_max = UNSTAGED_BYTES_MAX + before + bytes.len();
        }
        self.writer.bulk(bytes);
        Ok(())
    }

    pub(crate) fn bulk_or_nil(&mut self, bytes: Option<&[u8]>) -> Result<()> {
        let Some(bytes) = bytes else {
            self.nil();
            return self.check_size();
        };
        self.bulk(bytes)
    }

    /// Fails if the reply so far exceeds the limit.
    pub(crate) fn check_size(&self) -> Result<()> {
        if self.writer.out.len() - self.start > self.bytes_max {
            Err(Error::TOO_LONG)
        } else {
            Ok(())
        }
    }

    /// Writes the name of a key, without the prefix of its database.
    pub(crate) fn key(&mut self, key: &[u8]) -> Result<()> {
        self.bulk(Database::split(key).1)
    }

    delegate! {
        array(len: usize), map(len: usize), set(len: usize),
        integer(n: i64), double(value: f64), nil(), nil_array()
    }
}
