//! A counted B+tree of byte strings, stored in the pages of a collection.
