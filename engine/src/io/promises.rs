//! The file `PROMISES`, which tells a start how long the lease promises of the last run can last.
//!
//! A shard withholds its votes for one promise after it starts. That is too short if leases have
//! been turned off or the election timeout has been lowered, so such a start waits here.

use std::path::Path;
use std::time::Duration;
use std::{fs, io, thread};

use super::{remove_durably, state_file};

const FILE: &str = "PROMISES";
/// The wait if the file is unreadable.
const UNKNOWN_LENGTH: Duration = Duration::from_secs(10);

/// Waits out longer promises of the last run, and records `length`, which is zero without leases.
pub(crate) fn change_length(data: &Path, length: Duration) -> io::Result<()> {
    let length = Duration::from_millis(length.as_micros().div_ceil(1000) as u64);
    let previous = stored_length(data);
    if previous == length {
        return Ok(());
    }
    if previous > length {
        tracing::info!(wait = ?previous, "waiting for the read leases of the last run to expire");
        thread::sleep(previous);
    }
    if length.is_zero() {
        return remove_durably(data, FILE);
    }
    match state_file::replace(data, FILE, format!("{}\n", length.as_millis()).as_bytes()) {
        // A node must start on a full disk. A longer length is safe, and so is an empty file,
        // which needs no space and counts as unreadable.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            if previous < length {
                wal::private::create_file(data.join(FILE))?.sync_all()?;
            }
            super::sync(data)
        }
        result => result,
    }
}

fn stored_length(data: &Path) -> Duration {
    match fs::read_to_string(data.join(FILE)).map(|text| text.trim_end().parse()) {
        Ok(Ok(milliseconds)) => Duration::from_millis(milliseconds),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Duration::ZERO,
        _ => UNKNOWN_LENGTH,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_the_milliseconds_and_exists_only_with_leases() {
        let dir = tempfile::tempdir().unwrap();
        let (data, file) = (dir.path(), dir.path().join("PROMISES"));
        change_length(data, Duration::from_micros(4200)).unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"5\n");
        assert_eq!(stored_length(data), Duration::from_millis(5));
        change_length(data, Duration::ZERO).unwrap();
        assert!(!file.exists());
        fs::write(&file, "x").unwrap();
        assert_eq!(stored_length(data), UNKNOWN_LENGTH);
    }

    #[test]
    fn a_full_disk_allows_the_start_and_never_shortens_the_next_wait() {
        let ms = Duration::from_millis;
        for (previous, stored) in [(0, UNKNOWN_LENGTH), (1, UNKNOWN_LENGTH), (3, ms(3))] {
            let dir = tempfile::tempdir().unwrap();
            change_length(dir.path(), ms(previous)).unwrap();
            std::os::unix::fs::symlink("/dev/full", dir.path().join("PROMISES.new")).unwrap();
            change_length(dir.path(), ms(2)).unwrap();
            assert_eq!(stored_length(dir.path()), stored);
        }
    }
}
