//! The tables, indexes and clock that hold a partition's data. They know no commands.

pub(super) mod cursor;
pub(super) mod defragment;
pub(super) mod fields;
pub(super) mod gauges;
pub(super) mod index_backlog;
pub(super) mod journal;
pub(super) mod page_trace;
pub(super) mod pins;
pub(super) mod segment;
pub(super) mod session;
pub(super) mod table;
pub(super) mod time;
pub(super) mod ttl_index;
