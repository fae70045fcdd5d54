//! Accepts requests, routes them to their groups, and delivers their outcomes in order.

mod addressed;
pub(super) mod deferred;
pub(super) mod pipeline;
