//! Commands of extreme sizes, against a server in the test's own process.

mod boundaries;
mod sizes;
