//! The backup format that `etcdctl snapshot save` receives: a snapshot file, zero padding, the
//! cluster ID and the snapshot length, together a multiple of 512 bytes. A SHA-256 of all that
//! follows, without which etcdctl considers the download incomplete.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Take, Write};
use std::path::Path;

use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

/// etcdctl expects whole database pages, which are multiples of this size.
const BLOCK_BYTES: u64 = 512;
const TAIL_BYTES: u64 = 16;
const DIGEST_BYTES: u64 = SHA256_OUTPUT_LEN as u64;
/// Size of a streamed chunk, in bytes.
const PART_BYTES: usize = 64 << 10;
const NOT_READ: &str = "the client has stopped reading";

/// Returns the length of the backup of a snapshot with this length.
const fn backup_bytes(length: u64) -> u64 {
    (length + TAIL_BYTES).next_multiple_of(BLOCK_BYTES) + DIGEST_BYTES
}

/// Divides a snapshot into chunks.
struct Chunker<F> {
    part: F,
    digest: Context,
    written: u64,
    /// The length of the snapshot, or a lower bound.
    length: u64,
}

impl<F: FnMut(Vec<u8>, u64) -> bool> Write for Chunker<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(PART_BYTES)];
        self.digest.update(bytes);
        self.written += bytes.len() as u64;
        self.length = self.length.max(self.written);
        match (self.part)(bytes.to_vec(), backup_bytes(self.length) - self.written) {
            true => Ok(bytes.len()),
            false => Err(io::Error::other(NOT_READ)),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Calls `part` with each chunk of the backup and the bytes remaining. Fails if it returns `false`.
pub(crate) fn save(
    path: &Path,
    cluster: u64,
    part: impl FnMut(Vec<u8>, u64) -> bool,
) -> io::Result<()> {
    let mut file = File::open(path)?;
    stream(file.metadata()?.len(), |out| io::copy(&mut file, out).map(drop), cluster, part)
}

/// Turns a snapshot file into a backup, by appending the last chunk.
pub(crate) fn seal(file: &mut File, cluster: u64) -> io::Result<()> {
    file.rewind()?;
    let mut last = Vec::new();
    let keep = |part, _| {
        last = part;
        true
    };
    stream(0, |out| io::copy(file, out).map(drop), cluster, keep)?;
    file.write_all(&last)
}

/// Like [`save`], for a snapshot that `write` produces. The remaining bytes are estimated from
/// `length_min`, and are zero only for the last chunk.
pub(crate) fn stream(
    length_min: u64,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    cluster: u64,
    part: impl FnMut(Vec<u8>, u64) -> bool,
) -> io::Result<()> {
    let chunker = Chunker { part, digest: Context::new(&SHA256), written: 0, length: length_min };
    let mut out = BufWriter::with_capacity(PART_BYTES, chunker);
    write(&mut out)?;
    let Chunker { mut part, mut digest, written, .. } =
        out.into_inner().map_err(io::IntoInnerError::into_error)?;
    let mut bytes = vec![0; (backup_bytes(written) - DIGEST_BYTES - TAIL_BYTES - written) as usize];
    bytes.extend_from_slice(&cluster.to_le_bytes());
    bytes.extend_from_slice(&written.to_le_bytes());
    digest.update(&bytes);
    bytes.extend_from_slice(digest.finish().as_ref());
    part(bytes, 0).then_some(()).ok_or_else(|| io::Error::other(NOT_READ))
}

/// Opens a backup or a bare snapshot file. Returns the snapshot, whose own checksums detect
/// corruption later.
pub(crate) fn open(path: &Path) -> io::Result<Take<File>> {
    let mut file = File::open(path)?;
    let bytes = file.metadata()?.len();
    let tail = bytes.checked_sub(DIGEST_BYTES + TAIL_BYTES);
    // Every backup has such a length; a bare snapshot rarely does.
    if let Some(tail) = tail.filter(|_| bytes % BLOCK_BYTES == DIGEST_BYTES) {
        let mut words = [0; TAIL_BYTES as usize];
        file.seek(SeekFrom::Start(tail))?;
        file.read_exact(&mut words)?;
        file.rewind()?;
        let length = (u128::from_le_bytes(words) >> 64) as u64;
        if length <= tail && tail - length < BLOCK_BYTES {
            return Ok(file.take(length));
        }
    }
    Ok(file.take(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_saved_is_found_again_whatever_its_length() {
        let folder = tempfile::tempdir().unwrap();
        let (plain, saved) = (folder.path().join("plain"), folder.path().join("saved"));
        for length in [0, 1, 40, 503, 504, 505, 512, 1000, 200_000] {
            let content: Vec<u8> = (0..length).map(|n| (n % 251) as u8 + 1).collect();
            std::fs::write(&plain, &content).unwrap();
            let (mut all, mut last) = (Vec::new(), None);
            save(&plain, 7, |part, left| {
                all.extend(part);
                last = Some(left);
                true
            })
            .unwrap();
            assert_eq!((all.len() as u64 % BLOCK_BYTES, last), (DIGEST_BYTES, Some(0)));
            std::fs::write(&saved, &content).unwrap();
            seal(&mut File::options().read(true).write(true).open(&saved).unwrap(), 7).unwrap();
            assert!(std::fs::read(&saved).unwrap() == all, "{length} bytes");
            let cluster_at = all.len() - (DIGEST_BYTES + TAIL_BYTES) as usize;
            assert!(all[cluster_at..].starts_with(&7_u64.to_le_bytes()));
            for path in [&plain, &saved] {
                let mut found = Vec::new();
                open(path).unwrap().read_to_end(&mut found).unwrap();
                assert!(found == content, "{length} bytes");
            }
        }
    }
}
