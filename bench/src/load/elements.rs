//! Random members and scores for sets and sorted sets.

use crate::random::next_random;

/// An endless sequence of members and scores, the same for each seed.
#[derive(Debug)]
pub(super) struct Elements {
    random: u64,
    score: [u8; 13],
    member: Vec<u8>,
}

impl Elements {
    /// The first 16 bytes of each member are random.
    pub(super) fn new(member_bytes: usize, seed: usize) -> Self {
        let random = (seed as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self { random, score: [b'1'; 13], member: vec![b'x'; member_bytes] }
    }

    /// Returns a score and a member.
    pub(super) fn next(&mut self) -> (&[u8], &[u8]) {
        self.random = next_random(self.random);
        for (place, digit) in self.member.iter_mut().take(16).enumerate() {
            *digit = b"0123456789abcdef"[(self.random >> (4 * place)) as usize & 15];
        }
        let mut rest = self.random;
        for digit in &mut self.score[1..] {
            *digit = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        (&self.score, &self.member)
    }
}
