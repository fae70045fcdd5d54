//! The properties of a file system that decide how the WAL reads and writes its files.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::{
    Advice, AtFlags, FallocateFlags, IFlags, StatxFlags, fadvise, fallocate, fstatfs,
    ioctl_getflags, ioctl_setflags, statx,
};

use crate::record::BLOCK_BYTES;

/// The type of btrfs in `statfs(2)`.
pub(crate) const BTRFS_MAGIC: u32 = 0x9123_683e;
/// The type of XFS, on which a reflink copy shares the written blocks of a file.
pub(crate) const XFS_MAGIC: u32 = 0x5846_5342;
/// `STATX_DIO_READ_ALIGN`, which Linux has had since 6.14.
const DIO_READ_ALIGN: StatxFlags = StatxFlags::from_bits_retain(0x2_0000);

/// Returns the type of the file system, as in `statfs(2)`.
pub(crate) fn magic(file: &File) -> Option<u32> {
    fstatfs(file).ok().map(|stats| stats.f_type as u32)
}

/// Returns the alignment that direct I/O on a regular file requires, in bytes, if that is more than
/// a WAL block. The device then has larger sectors, and only buffered I/O can write one block.
pub(crate) fn oversized_alignment(file: &File) -> Option<u32> {
    let stats = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN | DIO_READ_ALIGN).ok()?;
    // Writes to a reflinked file report a larger alignment, but XFS accepts that of reads too.
    let offset = match stats.stx_dio_read_offset_align {
        0 => stats.stx_dio_offset_align,
        of_reads => of_reads,
    };
    Some(offset.max(stats.stx_dio_mem_align)).filter(|bytes| *bytes as usize > BLOCK_BYTES)
}

/// Opens a file for direct reads of whole blocks. Returns `None` if it does not support them.
pub(crate) fn open_direct(path: &Path) -> io::Result<Option<File>> {
    match OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path) {
        Ok(file) => Ok(oversized_alignment(&file).is_none().then_some(file)),
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Whether the process or the system is out of descriptors, which says nothing about a file.
pub(crate) fn lacks_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// Opens a file for buffered reads and drops its cached pages. The file must have been flushed.
pub(crate) fn open_uncached(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    // Where this has no effect, as on tmpfs, there is no device that could differ from the cache.
    let _ = fadvise(&file, 0, None, Advice::DontNeed);
    Ok(file)
}

/// Opens a flushed file for reads of whole blocks that come from the device, not the page cache.
pub(crate) fn open_from_device(path: &Path) -> io::Result<File> {
    open_direct(path)?.map_or_else(|| open_uncached(path), Ok)
}

/// Returns the flags of a file that btrfs overwrites by copy-on-write.
fn copy_on_write_flags(file: &File) -> Option<IFlags> {
    let flags = (magic(file) == Some(BTRFS_MAGIC)).then(|| ioctl_getflags(file).ok()).flatten();
    flags.filter(|flags| !flags.contains(IFlags::NOCOW))
}

/// Returns whether overwriting the file needs free space, which [`disable_copy_on_write`] would
/// have avoided.
pub(crate) fn is_copy_on_write(file: &File) -> bool {
    copy_on_write_flags(file).is_some()
}

/// Makes btrfs overwrite the file in place, so that its blocks stay writable on a full disk. btrfs
/// converts only an empty file, so this **discards the contents** of one that needs it.
pub(crate) fn disable_copy_on_write(file: &File) -> io::Result<()> {
    /// `FS_NOCOMP_FL`. btrfs rejects either compression flag together with `NOCOW`.
    const NOT_COMPRESSED: IFlags = IFlags::from_bits_retain(0x400);
    if let Some(flags) = copy_on_write_flags(file) {
        file.set_len(0)?;
        let flags = flags.difference(IFlags::COMPRESSED | NOT_COMPRESSED) | IFlags::NOCOW;
        // Zoned btrfs refuses. The file works all the same while the disk has space.
        let _ = ioctl_setflags(file, flags);
    }
    Ok(())
}

/// Gives a file on XFS its own copy of the blocks that it shares, so that they stay writable on a
/// full disk. Without space for that, the file stays as it is.
pub(crate) fn unshare(file: &File, bytes: u64) {
    if magic(file) == Some(XFS_MAGIC) {
        let _ = fallocate(file, FallocateFlags::UNSHARE_RANGE, 0, bytes);
        // The copy went through the page cache, which would slow down direct writes.
        let _ = fadvise(file, 0, None, Advice::DontNeed);
    }
}
