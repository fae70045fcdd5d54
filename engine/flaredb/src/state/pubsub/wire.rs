//! The node messages of pub/sub.
//!
//! | bytes | field |
//! |---|---|
//! | 1 | [`TAG`] |
//! | 1 | [`Operation`] |
//! | 1 | [`Kind`] |
//! | 8 | survey ID, or 0 if no reply is wanted |
//! | 4 + n each | items: a length, then that many bytes |
//!
//! Integers are little-endian.

/// The first byte of every pub/sub message.
pub(crate) const TAG: u8 = 1;

/// A namespace of subscriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Channel = 0,
    Pattern = 1,
    Shard = 2,
}

impl Kind {
    pub(crate) const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::Shard];
}

/// The meaning of a message's items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// A channel and a payload. The reply is the number of receivers.
    Publish = 0,
    /// Names. The reply is the number of subscribers of each.
    Count = 1,
    /// An optional pattern. The reply is the matching names that have subscribers.
    List = 2,
    /// A reply of numbers, eight bytes each.
    Counts = 3,
    /// A reply of names.
    Names = 4,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Message<'a> {
    pub(super) operation: Operation,
    pub(super) kind: Kind,
    pub(super) survey: u64,
    pub(super) items: Vec<&'a [u8]>,
}

impl<'a> Message<'a> {
    pub(crate) fn new(
        operation: Operation,
        kind: Kind,
        items: impl IntoIterator<Item = &'a [u8]>,
    ) -> Self {
        Self { operation, kind, survey: 0, items: items.into_iter().collect() }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let size = self.items.iter().map(|item| 4 + item.len()).sum::<usize>();
        let mut bytes = Vec::with_capacity(11 + size);
        bytes.extend([TAG, self.operation as u8, self.kind as u8]);
        bytes.extend(self.survey.to_le_bytes());
        for item in &self.items {
            bytes.extend((item.len() as u32).to_le_bytes());
            bytes.extend_from_slice(item);
        }
        bytes
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        use Operation::{Count, Counts, List, Names, Publish};
        let (&[tag, operation, kind], rest) = bytes.split_first_chunk()?;
        let operation = *[Publish, Count, List, Counts, Names].get(usize::from(operation))?;
        let kind = *Kind::ALL.get(usize::from(kind))?;
        let (survey, mut rest) = rest.split_first_chunk()?;
        let mut items = Vec::new();
        while !rest.is_empty() {
            let (length, body) = rest.split_first_chunk()?;
            let (item, after) = body.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            items.push(item);
            rest = after;
        }
        let is_valid = match operation {
            Publish => items.len() == 2 && kind != Kind::Pattern,
            List => items.len() <= 1,
            Counts => items.iter().all(|item| item.len() == 8),
            Count | Names => true,
        };
        let survey = u64::from_le_bytes(*survey);
        (tag == TAG && is_valid).then_some(Self { operation, kind, survey, items })
    }
}
