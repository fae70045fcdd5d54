//! The systemd unit of a server, and what the server tells the service manager.

use std::collections::BTreeSet;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Component, Path, PathBuf};
use std::{env, io};

use crate::config_file;

/// Set by systemd for a unit with `Type=notify`.
const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";
/// `EX_CONFIG` of sysexits.h, on which the unit does not restart.
const CONFIG_ERROR: u8 = 78;
/// The settings that name a directory to which a server writes.
const DIRECTORY_KEYS: [&str; 2] = ["data", "backup_dir"];

/// Tells the service manager that the node has started, if it runs under one that waits for that.
///
/// # Errors
/// Fails if the manager's socket cannot be reached.
pub fn notify_ready() -> io::Result<()> {
    let Some(path) = env::var_os(NOTIFY_SOCKET) else { return Ok(()) };
    let addr = match path.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&path)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1", &addr).map(drop)
}

/// Returns the exit code for a start that failed because of its configuration: one that prevents a
/// restart under the unit, and elsewhere 1, which scripts written for the releases expect.
#[must_use]
pub fn config_error_code() -> u8 {
    if is_managed() { CONFIG_ERROR } else { 1 }
}

/// Returns whether the process runs under the unit.
#[must_use]
pub fn is_managed() -> bool {
    env::var_os(NOTIFY_SOCKET).is_some()
}

/// Returns a unit that runs `binary start --config config` as `user`. `name` is the server's
/// program name, and `binary` defaults to the running program.
///
/// The unit requires the mounts of the directories that `config` names. If that file is unreadable,
/// it requires that of `/var/lib/NAME`, and a warning is printed.
#[must_use]
pub fn unit(
    name: &str,
    description: &str,
    binary: Option<&Path>,
    config: &Path,
    user: &str,
) -> String {
    let running = || std::env::current_exe().unwrap_or_else(|_| Path::new("/usr/bin").join(name));
    let (binary, config) = (binary.map_or_else(running, absolute), absolute(config));
    let directory = config.parent().unwrap_or(&config);
    let written = configured_directories(&config).unwrap_or_else(|error| {
        eprintln!(
            "{name}: warning: cannot read {}: {error}. The unit requires only the mount of \
             /var/lib/{name}; generate it again if the data or the backups are elsewhere",
            config.display()
        );
        Vec::new()
    });
    let written = written.iter().map(|path| directory.join(path));
    let mut mounts = Vec::from_iter(written.flat_map(|path| mount_paths(&path)));
    mounts.push(Path::new("/var/lib").join(name));
    let mounts = BTreeSet::from_iter(mounts.iter().map(|path| list_item(path)));
    format!(
        include_str!("unit.service"),
        name = name,
        description = description,
        // systemd expands variables in arguments, but not in the program's path.
        binary = word(&binary),
        config = word(&config).replace('$', "$$"),
        user = literal(user),
        directory = literal(&directory.to_string_lossy()),
        mounts = Vec::from_iter(mounts).join(" "),
    )
}

fn configured_directories(config: &Path) -> io::Result<Vec<PathBuf>> {
    // The full error would quote a line, which may hold a password.
    let invalid = |error: toml::de::Error| io::Error::other(error.message());
    let table: toml::Table = config_file::read(config)?.parse().map_err(invalid)?;
    Ok(DIRECTORY_KEYS.iter().filter_map(|key| Some(table.get(*key)?.as_str()?.into())).collect())
}

/// Returns an absolute path as it is written, and with its symbolic links resolved. systemd follows
/// no link, and ignores a path that has `..`.
fn mount_paths(path: &Path) -> [PathBuf; 2] {
    let (mut written, mut resolved) = (PathBuf::new(), PathBuf::new());
    for component in path.components() {
        if component == Component::ParentDir {
            resolved.pop();
            written.clone_from(&resolved);
        } else {
            written.push(component);
            resolved.push(component);
            // The directory may not exist before the first start.
            resolved = resolved.canonicalize().unwrap_or(resolved);
        }
    }
    [written, resolved]
}

/// Escapes an item of a list of paths, which knows quotes but no escape sequences such as `\x20`.
fn list_item(path: &Path) -> String {
    let text = literal(&path.to_string_lossy()).replace('\\', r"\\").replace('"', "\\\"");
    if text.contains([' ', '\'']) { format!("\"{text}\"") } else { text }
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Escapes the value of a setting that takes the rest of its line and knows no quotes.
fn literal(text: &str) -> String {
    text.replace('%', "%%").replace(char::is_control, "?")
}

/// Escapes one word of a command line, and quotes it if necessary.
fn word(path: &Path) -> String {
    let bytes = path.as_os_str().as_encoded_bytes();
    let mut text = String::new();
    for &byte in bytes {
        match byte {
            b'%' => text.push_str("%%"),
            b'"' | b'\\' => text.extend(['\\', char::from(byte)]),
            b' '..=b'~' => text.push(char::from(byte)),
            _ => text.push_str(&format!("\\x{byte:02x}")),
        }
    }
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-+".contains(byte);
    if bytes.iter().all(is_plain) { text } else { format!("\"{text}\"") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_quoted_and_nothing_is_hidden() {
        let (binary, config) = (Path::new("/home/a b/db"), Path::new("/srv/5% $x/\"é\n.toml"));
        let unit = unit("db", "A server", Some(binary), config, "me");
        let start = r#"ExecStart="/home/a b/db" start --config "/srv/5%% $$x/\"\xc3\xa9\x0a.toml""#;
        assert!(unit.lines().any(|line| line == start), "{unit}");
        assert!(unit.contains("\nWorkingDirectory=/srv/5%% $x\n"), "{unit}");
        for hiding in ["ProtectHome", "PrivateTmp", "ProtectSystem=strict"] {
            assert!(!unit.contains(hiding), "{unit}");
        }
        assert!(unit.contains("\nRequiresMountsFor=/var/lib/db\n"), "{unit}");
    }

    #[test]
    fn a_mount_behind_a_relative_path_or_a_link_is_required() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        for name in ["etc", "volume"] {
            std::fs::create_dir(root.join(name)).unwrap();
        }
        std::os::unix::fs::symlink("volume", root.join("link")).unwrap();
        let config = root.join("etc/node.toml");
        std::fs::write(&config, "data = '../link/new'").unwrap();
        let unit = unit("db", "A server", None, &config, "me");
        let line = unit.lines().find_map(|line| line.strip_prefix("RequiresMountsFor=")).unwrap();
        for path in ["link/new", "volume/new"] {
            assert!(line.split(' ').any(|item| Path::new(item) == root.join(path)), "{line}");
        }
    }
}
