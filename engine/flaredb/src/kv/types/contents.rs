//! The elements of a collection, borrowed for export.

/// Each variant has the number of elements and an iterator over them.
pub(crate) enum Contents<'a> {
    List(u64, Box<dyn Iterator<Item = &'a [u8]> + 'a>),
    Set(u64, Box<dyn Iterator<Item = &'a [u8]> + 'a>),
    /// Members and scores, in ascending order.
    SortedSet(u64, Box<dyn Iterator<Item = (&'a [u8], f64)> + 'a>),
}
