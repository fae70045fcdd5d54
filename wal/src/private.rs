//! Directories and files that only their owner can read, whatever the umask is.
//!
//! A data directory has mode 700, which protects all that is in it. That is not possible for a
//! directory of another user, such as the root of a Kubernetes volume. So whatever is created
//! directly in a data directory must be private too.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use crate::disk::sync_parent;

const GROUP_AND_OTHERS: u32 = 0o077;

/// Returns options that open a file for writing, and create it with mode 600 if it is missing.
#[must_use]
pub(crate) fn file_options() -> OpenOptions {
    let mut options = File::options();
    options.write(true).create(true).mode(0o600);
    options
}

/// Like [`File::create`], with mode 600 for a new file.
///
/// # Errors
/// If the file cannot be opened.
pub fn create_file(path: impl AsRef<Path>) -> io::Result<File> {
    file_options().truncate(true).open(path)
}

/// Durably creates a directory and its missing ancestors, with mode 700.
///
/// An existing directory loses the permissions of its group and of others. If it belongs to another
/// user, this user's entries in it lose them instead. One with the sticky bit, such as `/tmp`, is
/// shared with other programs and stays as it is.
///
/// # Errors
/// If the directory cannot be created or listed, or on an I/O error.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let missing = Vec::from_iter(dir.ancestors().take_while(is_missing));
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    missing.into_iter().try_for_each(sync_parent)?;
    // SAFETY: `geteuid` has no preconditions.
    restrict_dir(&Path::new(".").join(dir), unsafe { libc::geteuid() })
}

fn restrict_dir(dir: &Path, user: u32) -> io::Result<()> {
    let found = dir.metadata()?;
    if found.mode() & libc::S_ISVTX != 0 {
        return Ok(());
    }
    if found.uid() == user {
        return restrict(dir, &found);
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let restricted = entry.metadata().and_then(|found| {
            let is_own = found.uid() == user && !found.is_symlink();
            if is_own { restrict(&entry.path(), &found) } else { Ok(()) }
        });
        // Another thread may have renamed the entry.
        restricted.or_else(|error| ignore(error, &[ErrorKind::NotFound]))?;
    }
    Ok(())
}

fn restrict(path: &Path, found: &Metadata) -> io::Result<()> {
    if found.mode() & GROUP_AND_OTHERS == 0 {
        return Ok(());
    }
    // Some file systems have no modes. A node must start on a full disk; the next start retries.
    let tolerated = [ErrorKind::PermissionDenied, ErrorKind::Unsupported, ErrorKind::StorageFull];
    fs::set_permissions(path, Permissions::from_mode(found.mode() & !GROUP_AND_OTHERS))
        .or_else(|error| ignore(error, &tolerated))
}

fn ignore(error: io::Error, kinds: &[ErrorKind]) -> io::Result<()> {
    if kinds.contains(&error.kind()) { Ok(()) } else { Err(error) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().mode() & 0o7777
    }

    fn set_mode(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn new_and_existing_directories_become_private_unless_they_are_shared() {
        let parent = tempfile::tempdir().unwrap();
        set_mode(parent.path(), 0o755);
        let dir = parent.path().join("a/b");
        create_dir(&dir).unwrap();
        assert_eq!(
            [parent.path(), &parent.path().join("a"), &dir].map(mode),
            [0o755, 0o700, 0o700]
        );
        for (before, after) in [(0o755, 0o700), (0o770, 0o700), (0o1777, 0o1777)] {
            set_mode(&dir, before);
            create_dir(&dir).unwrap();
            assert_eq!(mode(&dir), after, "{before:o}");
        }
    }
}
