//! The file that lists the ranges of a backup. It is written last, so it marks a complete backup.

use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use engine::GROUP_NUMBER_MAX;
use engine::internal::procedure::Files;
use serde::{Deserialize, Serialize};

use super::{AdminError, Result};

const FILE: &str = "manifest.json";
const PARTIAL_FILE: &str = "manifest.partial";
/// Format 1 has no named values, and no name of its service.
const FORMAT: u64 = 2;

/// The list of the ranges of a backup.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    format: u64,
    pub(super) unix_ms: u64,
    pub(super) service: Option<String>,
    pub(super) service_version: u8,
    /// The highest group number that the cluster had used.
    pub(super) last_number: u64,
    pub(super) ranges: Vec<SavedRange>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedRange {
    pub(super) group: u64,
    /// The total length of the snapshot's chunks.
    pub(super) bytes: u64,
    /// The checksum of those chunks, which tells the file from one of another backup.
    pub(super) crc32c: u32,
}

impl SavedRange {
    pub(super) fn add_chunk(&mut self, chunk: &[u8]) {
        self.bytes += chunk.len() as u64;
        self.crc32c = crc32c::crc32c_append(self.crc32c, chunk);
    }
}

impl Manifest {
    pub(super) fn new(unix_ms: u64, service: &str, service_version: u8, last_number: u64) -> Self {
        let (service, ranges) = (Some(service.to_owned()), Vec::new());
        Self { format: FORMAT, unix_ms, service, service_version, last_number, ranges }
    }

    /// Returns the highest group number that the cluster had used.
    #[must_use]
    pub fn last_number(&self) -> u64 {
        self.last_number
    }

    pub(super) fn read(files: &dyn Files, dir: &Path) -> Result<Self> {
        let (path, mut text) = (dir.join(FILE), Vec::new());
        files.open(&path).and_then(|mut file| file.read_to_end(&mut text)).map_err(|error| {
            AdminError::backup(&path, format!("{error}; name the directory of a finished backup"))
        })?;
        Self::parse(&text).map_err(|cause| AdminError::backup(&path, cause))
    }

    fn parse(text: &[u8]) -> Result<Self, String> {
        let malformed = |error| format!("it is malformed ({error}); use another copy");
        let value: serde_json::Value = serde_json::from_slice(text).map_err(malformed)?;
        if let Some(format) =
            value["format"].as_u64().filter(|format| !(1..=FORMAT).contains(format))
        {
            return Err(format!("it has format {format}, not {FORMAT}; upgrade this node"));
        }
        let manifest: Self = serde_json::from_value(value).map_err(malformed)?;
        let highest = manifest.ranges.iter().map(|range| range.group).max().unwrap_or(0);
        if !(highest..=GROUP_NUMBER_MAX).contains(&manifest.last_number) {
            return Err("its group numbers are out of range; use another copy".into());
        }
        Ok(manifest)
    }

    /// Durably completes the backup. The contents of the other files must be durable.
    pub(super) fn write(&self, files: &dyn Files, dir: &Path) -> io::Result<()> {
        let partial = dir.join(PARTIAL_FILE);
        files.create(&partial, 0o600)?.write_all(&serde_json::to_vec(self)?)?;
        files.sync(&partial)?;
        files.sync(dir)?;
        files.rename(&partial, &dir.join(FILE))?;
        files.sync(dir)?;
        files.sync(&dir.join(".."))
    }
}

/// Returns whether a backup may have a file of this name.
pub(super) fn is_backup_file(name: &str) -> bool {
    [FILE, PARTIAL_FILE].contains(&name)
        || name.starts_with("range-") && name.ends_with(".snapshot")
}

pub(super) fn range_path(dir: &Path, group: u64) -> PathBuf {
    dir.join(format!("range-{group}.snapshot"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use engine::internal::procedure::LocalFiles;

    use super::*;

    const FIXTURE: &str = concat!(
        r#"{"format":2,"unix_ms":5,"service":"Bank","service_version":6,"last_number":7,"#,
        r#""ranges":[{"group":2,"bytes":8,"crc32c":9}]}"#
    );
    const FORMAT_1: &str = concat!(
        r#"{"format":1,"unix_ms":5,"service_version":6,"last_number":7,"#,
        r#""ranges":[{"group":2,"bytes":8,"crc32c":9}]}"#
    );

    #[test]
    fn the_format_is_stable() {
        let (dir, mut manifest) = (tempfile::tempdir().unwrap(), Manifest::new(5, "Bank", 6, 7));
        manifest.ranges.push(SavedRange { group: 2, bytes: 8, crc32c: 9 });
        manifest.write(&LocalFiles, dir.path()).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("manifest.json")).unwrap(), FIXTURE);
        assert_eq!(Manifest::read(&LocalFiles, dir.path()).unwrap(), manifest);
        let old = Manifest { format: 1, service: None, ..manifest };
        assert_eq!(Manifest::parse(FORMAT_1.as_bytes()), Ok(old));
    }

    #[test]
    fn a_later_format_is_told_from_corruption() {
        let error = |text: &str| Manifest::parse(text.as_bytes()).unwrap_err();
        assert!(error(r#"{"format":3}"#).contains("upgrade"));
        assert!(error(&FIXTURE[..40]).contains("malformed"));
        assert!(error(&FIXTURE.replace(":7", ":1")).contains("out of range"));
    }
}
