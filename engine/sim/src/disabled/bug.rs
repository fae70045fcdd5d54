//! Replaces the planted bugs without the feature `scenarios`: no run has one.

use net::identity::IdentityPlant;

use crate::plant::Plant;

#[derive(Clone, Copy, Debug)]
pub enum Bug {}

impl Bug {
    pub(crate) fn in_simulator(self) -> Option<Plant> {
        match self {}
    }

    pub(crate) fn in_identity(self) -> Option<IdentityPlant> {
        match self {}
    }
}
