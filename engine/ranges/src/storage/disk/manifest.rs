//! The file that lists the tables of a database. It is replaced as a whole.
//!
//! It has a magic number, the format, a [`Manifest`] in postcard, and a CRC-32C of all that.
//!
//! An older copy of the file is valid too, and would have the newer tables deleted as leftovers.
//! So the name of an empty file, the *stamp*, repeats how far the manifest has got.

use std::fs;
use std::io::{self, Write as _};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::directory::{Directory, numbered_files};
use super::errors::{corruption, of_read};
use super::table::TableRecord;
use super::version::{Clear, Hole};

pub(super) const FILE: &str = "MANIFEST";
const NEW_FILE: &str = "MANIFEST.new";
const MAGIC: &[u8] = b"ranges-db";
const FORMAT: u8 = 2;
/// The holes follow the manifest.
const FORMAT_WITH_HOLES: u8 = 3;
const STAMP_EXTENSION: &str = "flushed";

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The tables have the batches below this sequence number.
    pub(super) durable: u64,
    /// One run for each flush, newest first.
    pub(super) level_0: Vec<Vec<TableRecord>>,
    /// The other levels, newest first.
    pub(super) levels: Vec<Vec<TableRecord>>,
    pub(super) clears: Vec<Clear>,
    #[serde(skip)]
    pub(super) holes: Vec<Hole>,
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
            [FORMAT_WITH_HOLES, encoded @ ..] => {
                let (manifest, holes) = postcard::from_bytes(encoded).map_err(|_| malformed())?;
                Ok(Self { holes, ..manifest })
            }
            _ => Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "it has the format of a later release; upgrade this program",
            )),
        }
    }

    /// Durably replaces the file. The tables must be durable.
    pub(super) fn write(&self, directory: &Directory) -> io::Result<()> {
        let encoded = match self.holes.is_empty() {
            true => postcard::to_extend(&(FORMAT, self), MAGIC.to_vec()),
            false => postcard::to_extend(&(FORMAT_WITH_HOLES, self, &self.holes), MAGIC.to_vec()),
        };
        let mut bytes = encoded.map_err(io::Error::other)?;
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        let new = directory.path().join(NEW_FILE);
        let mut file = wal::private::create_file(&new)?;
        file.write_all(&bytes)?;
        file.sync_all()?;
        fs::rename(new, directory.path().join(FILE))?;
        directory.sync()
    }
}

/// The stamp of a database. It never gets ahead of the manifest, and a crash may leave it behind.
pub(super) struct Stamp {
    /// The [`Manifest::durable`] in its name, and its path.
    file: Option<(u64, PathBuf)>,
}

impl Stamp {
    /// Fails if the manifest is older than the stamp.
    pub(super) fn check(directory: &Directory, manifest: &Manifest) -> io::Result<Self> {
        let file = numbered_files(directory.path(), STAMP_EXTENSION)?.into_iter().max();
        match file.as_ref().filter(|(durable, _)| *durable > manifest.durable) {
            Some(_) => Err(older_than_tables()),
            None => Ok(Self { file }),
        }
    }

    pub(super) fn exists(&self) -> bool {
        self.file.is_some()
    }

    /// Call it once the manifest is durable. It only guards against mistakes, so a failure is left
    /// to the next call.
    pub(super) fn advance(&mut self, directory: &Directory, durable: u64) {
        let path = directory.path().join(format!("{durable}.{STAMP_EXTENSION}"));
        let advanced = match self.file.take() {
            Some((_, old)) if old == path => Ok(()),
            Some((_, old)) => fs::rename(old, &path),
            None => wal::private::create_file(&path).map(drop),
        };
        self.file = advanced.ok().map(|()| (durable, path));
    }
}

pub(super) fn older_than_tables() -> io::Error {
    corruption(format!("{FILE}: it is older than the tables; put the newest one back"))
}
