//! Deliberate bugs in the verifier, which the simulator must find. Without the feature
//! `planted-bugs`, nothing can enable them.

use super::Verifier;

/// A rule that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "plant-names", derive(clap::ValueEnum))]
pub enum IdentityPlant {
    /// A peer in plaintext need not remember this node.
    PlaintextWithoutMemory,
    /// A peer in plaintext need not answer at its address.
    PlaintextFromElsewhere,
    /// A peer that has the secret may connect without it.
    PlaintextDespiteSecret,
    /// A peer that has been seen with the secret is still admitted.
    PlaintextAfterSecret,
    /// An unlisted caller may introduce itself in plaintext.
    IntroductionInPlaintext,
    /// A founder joins an unlisted member with its initial replicas.
    InitialReplicasKept,
}

#[cfg(feature = "planted-bugs")]
impl super::Settings {
    /// Enables a bug.
    #[must_use]
    pub fn with_plant(self, plant: Option<IdentityPlant>) -> Self {
        Self { plant, ..self }
    }
}

impl Verifier {
    pub(super) fn has_plant(&self, plant: IdentityPlant) -> bool {
        cfg!(feature = "planted-bugs") && self.settings.plant == Some(plant)
    }
}
