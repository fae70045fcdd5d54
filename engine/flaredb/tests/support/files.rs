//! Reads, creates and corrupts the files of nodes and tools.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use flaredb::rdb::{Object, Reader};
use test_support::certs::Authority;

/// Returns the sorted paths of all files and directories below `dir`.
pub(crate) fn paths_below(dir: &Path) -> Vec<PathBuf> {
    let entries = dir.read_dir().into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut paths =
        Vec::from_iter(entries.flat_map(|path| [paths_below(&path), vec![path]].concat()));
    paths.sort();
    paths
}

/// Like [`paths_below`], for the files with this extension.
pub(crate) fn files_of_type(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = paths_below(dir).into_iter();
    paths.filter(|path| path.extension() == Some(extension.as_ref())).collect()
}

/// Returns the first offset of `text` in a file, or `None` if it is absent or unreadable.
pub(crate) fn offset_of(path: &Path, text: &str) -> Option<u64> {
    let offset = memchr::memmem::find(&fs::read(path).ok()?, text.as_bytes())?;
    Some(offset as u64)
}

/// Flips the lowest bit of one byte of a file.
pub(crate) fn flip_bit(path: &Path, offset: u64) {
    let (file, mut byte) = (File::options().read(true).write(true).open(path).unwrap(), [0]);
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
    file.sync_all().unwrap();
}

/// Reads an RDB file of strings, which must not contain a key twice.
pub(crate) fn read_strings(file: &Path) -> BTreeMap<String, String> {
    let mut contents = BTreeMap::new();
    for entry in Reader::new(File::open(file).unwrap()).unwrap().objects() {
        let entry = entry.unwrap();
        let Object::String(value) = entry.object else { panic!("not a string") };
        let [key, value] = [entry.key, value].map(|bytes| String::from_utf8(bytes).unwrap());
        assert_eq!(contents.insert(key.clone(), value), None, "{key} is duplicated");
    }
    contents
}

/// Writes a new CA's `ca.pem`, and `own.pem` and `own.key` for loopback. Returns their paths.
pub(crate) fn write_certificates(dir: &Path) -> [String; 3] {
    let authority = Authority::new();
    let [cert, key] = authority.sign(&["localhost", "127.0.0.1"]);
    [("ca.pem", authority.pem()), ("own.pem", &cert), ("own.key", &key)].map(|(name, pem)| {
        fs::write(dir.join(name), pem).unwrap();
        dir.join(name).display().to_string()
    })
}

/// The cluster secret of the nodes under test whose peer ports are beyond loopback.
pub(crate) const SECRET_FILE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/cluster-secret");
