//! Decides which node leads each group.

pub(super) mod balance;
pub(super) mod lag;
pub(super) mod preference;
pub(super) mod rates;
