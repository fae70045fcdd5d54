//! A checkout builds with the headers of glibc 2.43.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use cargo_metadata::MetadataCommand;

/// Adds to an earlier glibc what 2.43 declares.
const FCNTL_H: &str = "#include_next <fcntl.h>
#ifdef _GNU_SOURCE
#include <linux/openat2.h>
#endif
";

fn glommio_dir() -> PathBuf {
    let host = format!("--filter-platform={}-unknown-linux-gnu", std::env::consts::ARCH);
    let metadata = MetadataCommand::new().other_options([host]).exec().unwrap();
    let glommio = metadata.packages.iter().find(|package| package.name == "glommio").unwrap();
    glommio.manifest_path.parent().unwrap().into()
}

/// Repeats the steps of glommio's build script, in the environment of `.cargo/config.toml`.
#[test]
fn liburing_compiles_if_fcntl_h_declares_open_how() {
    let (dir, glommio) = (test_support::temp_dir(), glommio_dir());
    fs::create_dir_all(dir.path().join("src/include/liburing")).unwrap();
    fs::write(dir.path().join("fcntl.h"), FCNTL_H).unwrap();
    let run = |command: &mut Command| {
        let output = command.current_dir(&dir).env("C_INCLUDE_PATH", dir.path()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    run(Command::new("sh").arg(glommio.join("liburing/configure")));
    run(Command::new("cc")
        .args(["-fsyntax-only", "-Isrc/include", "-I"])
        .args(["liburing/src/include", "rusturing.c"].map(|path| glommio.join(path))));
}
