//! Collections (lists, sets, sorted sets and streams), and the string commands that are logged like
//! theirs.
//!
//! A collection is a set of numbered byte pages (`pages`). Snapshots, the digest, handoffs, memory
//! accounting, expiry and deletion work on pages, so a type supplies only its commands and a way to
//! list its contents. A command is replicated as its arguments (`operation`).
//!
//! Page contents and replies are replicated state. Changing what a command stores or replies
//! requires a new command number and a new command version.

mod args;
mod bits;
mod command;
mod contents;
mod db;
pub(crate) mod double;
mod draft;
mod error;
mod events;
pub(crate) mod footprint;
pub(crate) mod hyperloglog;
mod lcs;
mod list;
mod meter;
mod operation;
mod pages;
mod preparation;
mod reply;
mod rewrite;
mod set;
pub(crate) mod sort;
mod stream;
mod strings;
mod tree;
mod zset;

pub(crate) use crate::kv::format::kind::Kind;
pub(crate) use args::Args;
use command::Id;
pub(crate) use command::{AcrossSlots, Command, CommandId, ExactForm, Family};
pub use contents::Contents;
pub(crate) use db::{Db, DbMut};
pub(crate) use error::{Error, Result};
pub(in crate::kv) use events::EventRule;
pub(crate) use meter::{Limits, Meter};
pub(crate) use operation::Operation;
pub(in crate::kv) use pages::FIXED_PAGES;
pub(crate) use pages::{Collection, CollectionMut, Pages, PagesMut};
pub(super) use preparation::Preparation;
pub(crate) use reply::{FRAMING_BYTES, Reply, STEP_ELEMENTS, Suspended};
pub(in crate::kv) use rewrite::{first_token, is_null};
pub use stream::StreamFields;
pub(in crate::kv) use stream::{DELIVERY_BYTES, SHARE_OPTION};

impl<'a> Collection<'a> {
    /// The name that OBJECT ENCODING reports.
    pub(crate) fn encoding(self) -> &'static str {
        match self.kind() {
            Kind::List => list::encoding(self),
            Kind::Set => set::encoding(self),
            Kind::SortedSet => zset::encoding(self),
            Kind::Stream => stream::encoding(self),
        }
    }

    /// The elements, for DUMP and backups.
    pub(crate) fn contents(self) -> Contents<'a> {
        self.contents_from(0)
    }

    /// The whole length, and the elements from this rank on.
    pub(crate) fn contents_from(self, rank: u64) -> Contents<'a> {
        match self.kind() {
            Kind::List => list::contents(self, rank),
            Kind::Set => set::contents(self, rank),
            Kind::SortedSet => zset::contents(self, rank),
            Kind::Stream => stream::contents(self, rank),
        }
    }
}
