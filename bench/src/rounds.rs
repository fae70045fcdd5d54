//! The order of measurements.

/// Returns the systems in the order of a round, so that each is first in turn. Rounds count from 1.
pub(crate) fn rotated<T>(systems: &[T], round: usize) -> impl Iterator<Item = &T> {
    systems.iter().cycle().skip(round - 1).take(systems.len())
}

/// Returns each round with each system, in [`rotated`] order.
pub(crate) fn schedule<T>(systems: &[T], rounds: usize) -> impl Iterator<Item = (usize, &T)> {
    (1..=rounds).flat_map(|round| rotated(systems, round).map(move |system| (round, system)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_system_is_first_in_turn() {
        let order = schedule(&['a', 'b', 'c'], 4).map(|(_, system)| system);
        assert_eq!(String::from_iter(order), "abcbcacababc");
    }
}
