//! Snapshots that consist of files. A chunk is a file name, a zero byte and the file's next bytes.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use crate::api::disk_machine::MachineResult;
use crate::io::sync;

const CHUNK_BYTES: u64 = 1 << 20;

/// The files of a directory as [`SnapshotChunks`](crate::SnapshotChunks), for example those of a
/// RocksDB checkpoint.
#[derive(Debug)]
pub struct SnapshotFiles(Vec<(OsString, File)>);

impl SnapshotFiles {
    /// Opens all files of `dir`. They may then be deleted, but must not change.
    ///
    /// # Errors
    /// Any I/O error. A subdirectory causes one when its chunk is read.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let open = |entry: fs::DirEntry| Ok((entry.file_name(), File::open(entry.path())?));
        fs::read_dir(dir)?.map(|entry| open(entry?)).collect::<Result<_, _>>().map(Self)
    }

    /// Appends a chunk to its file in `dir`, which must be empty before the first chunk. A file is
    /// durable once it is complete.
    ///
    /// # Errors
    /// Any I/O error, or `InvalidData` if the chunk names no file directly in `dir`.
    pub fn restore(dir: &Path, chunk: &[u8]) -> io::Result<()> {
        let mut parts = chunk.splitn(2, |byte| *byte == 0);
        let name = parts.next().map(OsStr::from_bytes);
        let name = name.filter(|name| Path::new(name).file_name() == Some(name));
        let (name, data) = name.zip(parts.next()).ok_or(io::ErrorKind::InvalidData)?;
        let mut file =
            File::options().create(true).append(true).mode(0o600).open(dir.join(name))?;
        file.write_all(data)?;
        if (data.len() as u64) < CHUNK_BYTES {
            file.sync_all()?;
            sync(dir)?;
        }
        Ok(())
    }
}

impl Iterator for SnapshotFiles {
    type Item = MachineResult<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        let (name, file) = self.0.pop()?;
        let mut chunk = [name.as_bytes(), b"\0"].concat();
        let read = (&file).take(CHUNK_BYTES).read_to_end(&mut chunk);
        if read.as_ref().is_ok_and(|bytes| *bytes as u64 == CHUNK_BYTES) {
            self.0.push((name, file));
        }
        Some(read.map(|_| chunk).map_err(Into::into))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_restored_after_their_directory_is_deleted() {
        let [source, target] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let sizes = [0, 2, CHUNK_BYTES, CHUNK_BYTES + 1];
        let files =
            sizes.map(|size| (size.to_string(), Vec::from_iter((0..size).map(|n| n as u8))));
        files.iter().for_each(|(name, data)| fs::write(source.path().join(name), data).unwrap());
        let snapshot = SnapshotFiles::open(source.path()).unwrap();
        drop(source);
        let chunks = Vec::from_iter(snapshot.map(Result::unwrap));
        assert!(chunks.contains(&b"2\0\0\x01".to_vec()), "the format is stable");
        chunks.iter().for_each(|chunk| SnapshotFiles::restore(target.path(), chunk).unwrap());
        for (name, data) in files {
            assert!(fs::read(target.path().join(&name)).unwrap() == data, "{name}");
        }
        for chunk in [&b"sub/file\0"[..], b"..\0", b"\0", b"file"] {
            let error = SnapshotFiles::restore(target.path(), chunk).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        }
    }
}
