//! The file that lists the tables of a database. It is replaced as a whole.
//!
//! It has a magic number, the format, a [`Manifest`] in postcard, and a CRC-32C of all that.

use std::fs;
use std::io::{self, Write as _};

use serde::{Deserialize, Serialize};

use super::directory::Directory;
use super::errors::{corruption, of_read};
use super::table::TableRecord;
use super::version::Clear;

pub(super) const FILE: &str = "MANIFEST";
const NEW_FILE: &str = "MANIFEST.new";
const MAGIC: &[u8] = b"ranges-db";
const FORMAT: u8 = 2;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The tables have the batches below this sequence number.
    pub(super) durable: u64,
    /// One run for each flush, newest first.
    pub(super) level_0: Vec<Vec<TableRecord>>,
    /// The other levels, newest first.
    pub(super) levels: Vec<Vec<TableRecord>>,
    pub(super) clears: Vec<Clear>,
}

impl Manifest {
    pub(super) fn read(directory: &Directory) -> io::Result<Self> {
        let path = directory.path().join(FILE);
        let bytes = fs::read(&path).map_err(|error| of_read(&path, error))?;
        let is_intact =
            |(body, sum): &(&[u8], &[u8; 4])| crc32c::crc32c(body).to_le_bytes() == **sum;
        let body = bytes.split_last_chunk().filter(is_intact).map(|(body, _)| body);
        let malformed = || corruption(format!("{FILE}: wrong checksum or contents"));
        match body.and_then(|body| body.strip_prefix(MAGIC)).ok_or_else(malformed)? {
            [FORMAT, encoded @ ..] => postcard::from_bytes(encoded).map_err(|_| malformed()),
            _ => Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "it has the format of a later release; upgrade this program",
            )),
        }
    }

    /// Durably replaces the file. The tables must be durable.
    pub(super) fn write(&self, directory: &Directory) -> io::Result<()> {
        let mut bytes = [MAGIC, &[FORMAT]].concat();
        postcard::to_io(self, &mut bytes).map_err(io::Error::other)?;
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        let new = directory.path().join(NEW_FILE);
        let mut file = wal::private::create_file(&new)?;
        file.write_all(&bytes)?;
        file.sync_all()?;
        fs::rename(new, directory.path().join(FILE))?;
        directory.sync()
    }
}
