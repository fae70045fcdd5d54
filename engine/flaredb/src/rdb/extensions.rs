//! Function libraries and module data. They are skipped, but their names are kept for reports.

use std::collections::BTreeSet;
use std::io::Read;

use super::input::Input;
use super::{RdbError, skip};

/// Longer library names are truncated.
const NAME_BYTES_MAX: usize = 128;
/// The characters of a module type name, by their 6-bit code.
const MODULE_ALPHABET: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// The functions and module data found in a file so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extensions {
    libraries: BTreeSet<String>,
    library_count: u64,
    value_types: BTreeSet<String>,
    data_types: BTreeSet<String>,
    keys_with_metadata: u64,
}

impl Extensions {
    /// Returns the names of the function libraries.
    pub(crate) fn libraries(&self) -> &BTreeSet<String> {
        &self.libraries
    }

    pub(super) const fn library_count(&self) -> u64 {
        self.library_count
    }

    /// Returns the module types of keys, such as `ReJSON-RL`.
    pub(crate) fn value_types(&self) -> &BTreeSet<String> {
        &self.value_types
    }

    /// Returns the module types that saved data outside the keys, such as search indexes.
    pub(crate) fn data_types(&self) -> &BTreeSet<String> {
        &self.data_types
    }

    /// Returns the number of keys to which a module attached metadata.
    pub(crate) fn keys_with_metadata(&self) -> u64 {
        self.keys_with_metadata
    }

    /// Reads a library's source, whose first line is like `#!lua name=mylib`.
    pub(super) fn read_library<R: Read>(&mut self, input: &mut Input<R>) -> Result<(), RdbError> {
        let source = input.string()?;
        let first_line = source.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let name = first_line.split(u8::is_ascii_whitespace).find_map(|word| {
            let (key, name) = word.split_at_checked(5)?;
            key.eq_ignore_ascii_case(b"name=").then_some(name)
        });
        self.add_library(name.unwrap_or(b"(unnamed)"));
        Ok(())
    }

    /// Reads a library of the Redis 7.0 release candidates: name, engine, optional description and
    /// source.
    pub(super) fn read_early_library<R: Read>(
        &mut self,
        input: &mut Input<R>,
    ) -> Result<(), RdbError> {
        self.add_library(&input.string()?);
        input.skip_string()?;
        let has_description = input.length()? != 0;
        input.skip_strings(1 + u64::from(has_description))
    }

    fn add_library(&mut self, name: &[u8]) {
        self.library_count += 1;
        self.libraries.insert(name[..name.len().min(NAME_BYTES_MAX)].escape_ascii().to_string());
    }

    pub(super) fn read_value<R: Read>(&mut self, input: &mut Input<R>) -> Result<(), RdbError> {
        self.value_types.insert(module_type_name(input.length()?));
        skip::skip_module_parts(input)
    }

    pub(super) fn read_data<R: Read>(&mut self, input: &mut Input<R>) -> Result<(), RdbError> {
        self.data_types.insert(module_type_name(input.length()?));
        skip::skip_module_parts(input)
    }

    pub(super) fn read_key_metadata<R: Read>(
        &mut self,
        input: &mut Input<R>,
    ) -> Result<(), RdbError> {
        let classes = input.length()?;
        self.keys_with_metadata += u64::from(classes > 0);
        (0..classes).try_for_each(|_| {
            input.skip(4)?;
            skip::skip_module_parts(input)
        })
    }
}

/// Decodes a module type ID: nine characters of 6 bits, then a 10-bit encoding version.
fn module_type_name(id: u64) -> String {
    let character = |place: u32| MODULE_ALPHABET[(id >> (58 - 6 * place)) as usize & 63];
    (0..9).map(|place| char::from(character(place))).collect()
}
