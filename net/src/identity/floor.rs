//! The oldest release that a node connects to. The handshake refuses older peers, so nothing after
//! it asks what a peer supports.
//!
//! Release 0.1.3 sends the same feature bits as 0.1.4. Only a host whose command version rose
//! between the two can tell them apart.

use super::FEATURE_IDENTITY;
use super::error::HandshakeError;
use crate::bulk::FEATURE_NOTES;
use crate::session::Hello;
use crate::versions::FEATURE_VERSIONS;

// Release 0.1.4 tests these bits before it uses a feature, so they are still sent. `PROTOCOL.md`
// describes each.
const SNAPSHOTS: u32 = 1;
const COALESCED_HEARTBEATS: u32 = 1 << 1;
const FORWARDING: u32 = 1 << 3;
const UNEQUAL_SHARDS: u32 = 1 << 4;
const REPAIR: u32 = 1 << 6;
const FLOW_CONTROL: u32 = 1 << 8;
const READ_LEASES: u32 = 1 << 10;
const READ_TERMS: u32 = 1 << 13;
const HEALTH: u32 = 1 << 15;

/// The feature bits that every host of release 0.1.4 sends.
pub const BASE_FEATURES: u32 =
    SNAPSHOTS | FEATURE_NOTES | FEATURE_IDENTITY | FLOW_CONTROL | FEATURE_VERSIONS | HEALTH;

/// The feature bits that every engine of release 0.1.4 sends.
pub const ENGINE_FEATURES: u32 = BASE_FEATURES
    | COALESCED_HEARTBEATS
    | FORWARDING
    | UNEQUAL_SHARDS
    | REPAIR
    | READ_LEASES
    | READ_TERMS;

/// Checks that a peer has each of those bits that this node sends, and at least the command version
/// `oldest`.
pub(super) fn check(theirs: &Hello, own: &Hello, oldest: u8) -> Result<(), HandshakeError> {
    let missing = own.features & ENGINE_FEATURES & !theirs.features;
    let command_version = theirs.command_version;
    if missing != 0 || command_version < oldest {
        return Err(HandshakeError::OldRelease { missing, command_version });
    }
    Ok(())
}
