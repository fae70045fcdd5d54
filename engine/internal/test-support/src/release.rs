//! The stored data of the releases, and their programs.
//!
//! Each crate keeps what `engine/tests/release/generate.py` recorded from a release in
//! `tests/compat/<commit>/`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::process::run;

/// A released commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release(&'static str);

/// The first release, version 0.1.0.
pub const FIRST: Release = Release("3f9d942");
/// The second release, also version 0.1.0.
pub const SECOND: Release = Release("d040c65");
/// Version 0.1.1.
pub const THIRD: Release = Release("d43f2b59");
/// Version 0.1.2.
pub const FOURTH: Release = Release("56e57234");
/// Version 0.1.3.
pub const FIFTH: Release = Release("1c62af84");
/// Version 0.1.4.
pub const SIXTH: Release = Release("8ba380b0");
/// Every release, oldest first.
pub const ALL: [Release; 6] = [FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH];

impl Release {
    /// Returns whether this is `other` or a later release.
    pub fn is_at_least(self, other: Self) -> bool {
        ALL.iter().skip_while(|release| **release != other).any(|release| *release == self)
    }

    /// Returns the path of a recorded file of the crate under test.
    pub fn path(self, name: &str) -> PathBuf {
        // Cargo runs a test in the directory of its crate.
        env::current_dir().unwrap().join("tests/compat").join(self.0).join(name)
    }

    /// Returns the lines of a recorded file.
    pub fn lines(self, name: &str) -> Vec<String> {
        let text = fs::read_to_string(self.path(name)).unwrap();
        assert!(!text.is_empty(), "{name} of {self:?} is empty");
        text.lines().map(str::to_owned).collect()
    }

    /// Extracts the data directories `node-1` to `node-3` and a server's backup file.
    pub fn unpack(self, directory: &Path) {
        run(Command::new("tar").arg("-xzf").arg(self.path("data.tar.gz")).current_dir(directory));
    }
}

/// Returns the binary to upgrade from: the one in `OLD_BIN_DIR` if that is set, else `current`.
pub fn old_program(current: &Path) -> PathBuf {
    match env::var_os("OLD_BIN_DIR") {
        Some(directory) => Path::new(&directory).join(current.file_name().unwrap()),
        None => current.to_owned(),
    }
}
