//! In-flight writes of a killed process, and directory creation.

use std::os::fd::AsRawFd;

use io_uring::{IoUring, opcode, types};
use test_support::temp_dir;

use super::*;

const PIECE: usize = 512 << 10;
const PIECES: usize = 8;
const FILE: &str = "WAL_SETTLE_FILE";

/// A cgroup that throttles the disk, so that the test's writes take half a second.
struct Throttle(PathBuf);

impl Throttle {
    fn new(file: &Path) -> Option<Self> {
        let group = Path::new("/sys/fs/cgroup/blkio").join(format!("wal-{}", std::process::id()));
        fs::create_dir(&group).ok()?;
        let throttle = Self(group);
        let device = std::os::unix::fs::MetadataExt::dev(&fs::metadata(file).ok()?);
        let rate = format!("{}:{} {}", libc::major(device), libc::minor(device), 8 << 20);
        fs::write(throttle.0.join("blkio.throttle.write_bps_device"), rate).ok()?;
        Some(throttle)
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

/// Submits a few writes and kills this process.
fn child(path: &Path) {
    if let Some(group) = std::env::var_os("WAL_SETTLE_GROUP") {
        fs::write(Path::new(&group).join("cgroup.procs"), std::process::id().to_string()).unwrap();
    }
    let file = Access::Direct.open(path).unwrap();
    let (mut bytes, mut ring) = (Blocks::zeroed(PIECE), IoUring::new(PIECES as u32).unwrap());
    bytes.bytes_mut().fill(std::process::id() as u8 | 1);
    for piece in 0..PIECES {
        let (fd, at) = (types::Fd(file.as_raw_fd()), (piece * PIECE) as u64);
        let write = opcode::Write::new(fd, bytes.bytes().as_ptr(), PIECE as u32).offset(at);
        // SAFETY: the process exits without freeing the buffer.
        unsafe { ring.submission().push(&write.build()) }.unwrap();
    }
    ring.submit().unwrap();
    // SAFETY: a signal to this process; no memory is touched.
    unsafe { libc::kill(libc::getpid(), libc::SIGKILL) };
}

/// Submitted writes continue after their process is killed.
#[test]
fn writes_of_a_killed_process_end_before_anything_is_read() {
    if let Some(path) = std::env::var_os(FILE) {
        child(Path::new(&path));
    }
    let dir = temp_dir();
    let path = path_of(dir.path(), SegmentId(1));
    fs::write(&path, vec![0; PIECE * PIECES]).unwrap();
    File::open(&path).unwrap().sync_all().unwrap();
    let throttle = Throttle::new(&path);
    if throttle.is_none() {
        println!("the disk cannot be slowed down here: the test sees less");
    }
    for round in 0..3 {
        let name = "disk::tests::writes_of_a_killed_process_end_before_anything_is_read";
        let mut process = std::process::Command::new(std::env::current_exe().unwrap());
        process.args(["--exact", name]).env(FILE, &path).stdout(std::process::Stdio::null());
        if let Some(Throttle(group)) = &throttle {
            process.env("WAL_SETTLE_GROUP", group);
        }
        assert!(!process.status().unwrap().success());
        let mut segment_dir = SegmentDir::new(dir.path(), Access::Direct);
        assert_eq!(segment_dir.segments().unwrap(), [(SegmentId(1), (PIECE * PIECES) as u64)]);
        let (mut found, mut later) = (Blocks::zeroed(PIECE * PIECES), Blocks::zeroed(0));
        segment_dir.read(SegmentId(1), 0, found.bytes_mut()).unwrap();
        for _ in 0..2 {
            thread::sleep(Duration::from_millis(400));
            later = Blocks::zeroed(PIECE * PIECES);
            segment_dir.read(SegmentId(1), 0, later.bytes_mut()).unwrap();
        }
        let same = found.bytes() == later.bytes();
        assert!(same || !segment_dir.is_drained(), "round {round}: a write was under way");
    }
}

#[test]
fn a_directory_is_created_with_its_ancestors() {
    let dir = temp_dir();
    let deep = dir.path().join("data/core-000/wal");
    drop(lock(&deep).unwrap());
    drop(lock(&deep).unwrap());
    assert!(deep.join("LOCK").exists());
}
