//! Blocking commands and moves across slots.
