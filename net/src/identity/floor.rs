//! The oldest release that a node connects to. The handshake refuses older peers, so nothing after
//! it asks what a peer supports.
//!
//! Release 0.1.3 sends the same feature bits as 0.1.4. Only a host whose command version rose
//! between the two can tell them apart.

use super::FEATURE_IDENTITY;
use super::error::HandshakeError;
use crate::session::Hello;

/// The feature bits that every host of release 0.1.4 sends. That release also tests them.
pub const BASE_FEATURES: u32 = crate::FEATURE_SNAPSHOTS
    | crate::FEATURE_NOTES
    | crate::FEATURE_VERSIONS
    | crate::flow::FEATURE_FLOW_CONTROL
    | crate::health::FEATURE_HEALTH
    | FEATURE_IDENTITY;

/// The feature bits that every engine of release 0.1.4 sends.
pub const ENGINE_FEATURES: u32 = BASE_FEATURES
    | crate::FEATURE_BEATS
    | crate::FEATURE_FORWARDING
    | crate::FEATURE_UNEQUAL_SHARDS
    | crate::FEATURE_REPAIR
    | crate::FEATURE_READ_LEASES
    | crate::FEATURE_READ_TERMS;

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
