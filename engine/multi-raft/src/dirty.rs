//! Which groups have output.

const BITS: usize = u64::BITS as usize;

/// The slots that the next poll must visit, as a bitmap. A second bitmap marks the words that are
/// not zero, so that a poll reads one word per 4,096 idle groups.
#[derive(Clone, Debug, Default)]
pub(crate) struct Dirty {
    words: Vec<u64>,
    summary: Vec<u64>,
    is_any: bool,
}

impl Dirty {
    /// Makes room for this many slots.
    pub(crate) fn grow(&mut self, slots: usize) {
        self.words.resize(slots.div_ceil(BITS), 0);
        self.summary.resize(self.words.len().div_ceil(BITS), 0);
    }

    #[inline(always)]
    pub(crate) fn mark(&mut self, slot: u32) {
        let (word, bit) = (slot as usize / BITS, slot as usize % BITS);
        self.words[word] |= 1 << bit;
        self.summary[word / BITS] |= 1 << (word % BITS);
        self.is_any = true;
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.is_any
    }

    /// Moves the slots to `out`, in ascending order.
    pub(crate) fn take(&mut self, out: &mut Vec<u32>) {
        if !std::mem::take(&mut self.is_any) {
            return;
        }
        for (place, summary) in self.summary.iter_mut().enumerate() {
            take_bits(summary, |bit| {
                let word = place * BITS + bit;
                take_bits(&mut self.words[word], |bit| out.push((word * BITS + bit) as u32));
            });
        }
    }
}

/// Clears `word`, and passes the position of each set bit to `visit`, in ascending order.
fn take_bits(word: &mut u64, mut visit: impl FnMut(usize)) {
    let mut bits = std::mem::take(word);
    while bits != 0 {
        visit(bits.trailing_zeros() as usize);
        bits &= bits - 1;
    }
}

#[cfg(test)]
mod tests {
    use super::Dirty;

    #[test]
    fn each_marked_slot_is_taken_once_in_ascending_order() {
        let (mut dirty, mut slots) = (Dirty::default(), Vec::new());
        dirty.grow(8193);
        [8192, 64, 0, 4096, 63, 64, 4095].into_iter().for_each(|slot| dirty.mark(slot));
        assert!(!dirty.is_empty());
        dirty.take(&mut slots);
        assert!(dirty.is_empty());
        dirty.mark(65);
        dirty.take(&mut slots);
        assert_eq!(slots, [0, 63, 64, 4095, 4096, 8192, 65]);
    }
}
