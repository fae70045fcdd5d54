//! Deliberate bugs in the rules for plaintext, which the simulator must find. Without the feature
//! `planted-bugs`, nothing can enable them.

use super::Verifier;

/// A rule for peers in plaintext that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlaintextPlant {
    /// The peer need not remember this node.
    MemoryNotChecked,
    /// The peer need not answer at its address.
    AddressNotChecked,
    /// A peer that has the secret may connect without it.
    SecretIgnored,
    /// A peer that has been seen with the secret is still admitted.
    RecordIgnored,
}

#[cfg(feature = "planted-bugs")]
impl super::Settings {
    /// Enables a bug.
    #[must_use]
    pub fn with_plant(self, plant: Option<PlaintextPlant>) -> Self {
        Self { plant, ..self }
    }
}

impl Verifier {
    pub(super) fn has_plant(&self, plant: PlaintextPlant) -> bool {
        cfg!(feature = "planted-bugs") && self.settings.plant == Some(plant)
    }
}
