//! Checks the permissions of files.

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;
use std::process::Command;

use crate::process::run;

const NOBODY: u32 = 65_534;

/// Returns the number of files below `dir` with at least `bytes_min` bytes.
///
/// # Errors
/// If one of them has another mode than 600, or `dir` cannot be read.
pub fn count_private_files(dir: &Path, bytes_min: u64) -> io::Result<usize> {
    let mut count = 0;
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let metadata = path.metadata()?;
        match metadata.mode() & 0o777 {
            _ if metadata.is_dir() => count += count_private_files(&path, bytes_min)?,
            _ if metadata.len() < bytes_min => {}
            0o600 => count += 1,
            mode => return Err(io::Error::other(format!("{} has mode {mode:o}", path.display()))),
        }
    }
    Ok(count)
}

/// Asserts that only its owner can enter a directory.
#[track_caller]
pub fn assert_private(dir: &Path) {
    let mode = dir.metadata().unwrap().mode() & 0o777;
    assert!(mode == 0o700, "{} has mode {mode:o}", dir.display());
}

/// Asserts that other users can read nothing that a node stores under the usual umask: in a new
/// directory, in an existing one, and in one of another user, like a volume of Kubernetes.
///
/// `run_node` must start the node on the directory `data`, have it store something, and stop it.
pub fn assert_data_is_private(data: &Path, mut run_node: impl FnMut()) {
    // SAFETY: `umask` accesses no memory.
    unsafe { libc::umask(0o022) };
    let expose = || run(Command::new("chmod").args(["-R", "go+rX"]).arg(data));
    run_node();
    assert_private(data);
    expose();
    run_node();
    assert_private(data);

    if !crate::is_root() {
        return crate::skip("only root can give a directory to another user");
    }
    expose();
    for is_empty in [false, true] {
        if is_empty {
            fs::remove_dir_all(data).unwrap();
            fs::create_dir(data).unwrap();
        }
        chown(data, Some(NOBODY), None).unwrap();
        fs::set_permissions(data, Permissions::from_mode(0o2775)).unwrap();
        run_node();
        assert_eq!(data.metadata().unwrap().mode() & 0o7777, 0o2775);
        assert_eq!(Vec::from_iter(open_entries(data)), [""; 0]);
    }
}

/// Returns the names of the entries for which the group or others have any permission.
fn open_entries(dir: &Path) -> impl Iterator<Item = OsString> {
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    entries.filter(|it| it.metadata().unwrap().mode() & 0o077 != 0).map(|it| it.file_name())
}
