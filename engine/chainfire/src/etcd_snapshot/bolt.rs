//! A read-only reader of bbolt, the B+tree file format of etcd's backend. All integers are
//! little-endian. No offset in the file is trusted.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;

use bytes::Bytes;

use super::ImportError;

const MAGIC: u64 = 0xED0C_DAED;
const VERSION: u64 = 2;
/// Page ID, flags, element count and number of overflow pages.
const PAGE_HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
/// A meta page's fields, up to and including its checksum.
const META_BYTES: usize = 64;
/// Root page ID and sequence number. A small bucket has root 0, and its page follows inline.
const BUCKET_HEADER_BYTES: usize = 16;
const BRANCH_PAGE: u64 = 1;
const LEAF_PAGE: u64 = 2;

const OUT_OF_BOUNDS: ImportError = ImportError::Corrupt("an offset points outside its page");

/// Reads the integer of `width` bytes at `at`.
fn integer(bytes: &[u8], at: usize, width: usize) -> Result<u64, ImportError> {
    let mut word = [0; 8];
    word[..width].copy_from_slice(bytes.get(at..at + width).ok_or(OUT_OF_BOUNDS)?);
    Ok(u64::from_le_bytes(word))
}

/// Returns whether `file` starts like a bbolt database.
pub(super) fn has_magic(file: &File) -> bool {
    let mut magic = [0; 4];
    let read = file.read_exact_at(&mut magic, PAGE_HEADER_BYTES as u64);
    read.is_ok() && u64::from(u32::from_le_bytes(magic)) == MAGIC
}

/// The fields of a meta page.
#[derive(Clone, Copy)]
struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

impl Meta {
    fn read(file: &File, offset: u64) -> Result<Self, ImportError> {
        let mut meta = [0; META_BYTES];
        file.read_exact_at(&mut meta, offset + PAGE_HEADER_BYTES as u64)?;
        // FNV-1a (Fowler, Noll, Vo).
        let add = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        if meta[..56].iter().fold(0xcbf2_9ce4_8422_2325, add) != integer(&meta, 56, 8)? {
            return Err(ImportError::Corrupt("a meta page has a wrong checksum"));
        }
        match integer(&meta, 4, 4)? {
            VERSION => {}
            version => return Err(ImportError::Version(version)),
        }
        Ok(Self {
            page_bytes: integer(&meta, 8, 4)?,
            root: integer(&meta, 16, 8)?,
            pages: integer(&meta, 40, 8)?,
            transaction: integer(&meta, 48, 8)?,
        })
    }
}

/// A page that remains to be visited.
enum Page {
    Id(u64),
    Inline(Bytes),
}

/// An open database.
pub(super) struct Database<'a> {
    file: &'a File,
    meta: Meta,
}

impl<'a> Database<'a> {
    /// Opens the database in the first `bytes` of `file`.
    pub(super) fn open(file: &'a File, bytes: u64) -> Result<Self, ImportError> {
        let first = Meta::read(file, 0)?;
        let second = Meta::read(file, first.page_bytes)?;
        let meta = if second.transaction > first.transaction { second } else { first };
        if meta.page_bytes < 512 || meta.pages > bytes / meta.page_bytes {
            return Err(ImportError::Corrupt("the file is shorter than its page count"));
        }
        Ok(Self { file, meta })
    }

    /// Calls `visit` with each key and value of a top-level bucket, in key order. Returns whether
    /// the bucket exists.
    pub(super) fn scan(
        &self,
        bucket: &str,
        visit: impl FnMut(Bytes, Bytes) -> Result<(), ImportError>,
    ) -> Result<bool, ImportError> {
        let mut header = None;
        self.walk(Page::Id(self.meta.root), |key, value| {
            if key == bucket {
                header = Some(value);
            }
            Ok(())
        })?;
        let Some(header) = header else { return Ok(false) };
        let root = match (integer(&header, 0, 8)?, integer(&header, 8, 8)?) {
            (0, _) => Page::Inline(header.slice(BUCKET_HEADER_BYTES..)),
            (id, _) => Page::Id(id),
        };
        self.walk(root, visit).map(|()| true)
    }

    fn walk(
        &self,
        root: Page,
        mut visit: impl FnMut(Bytes, Bytes) -> Result<(), ImportError>,
    ) -> Result<(), ImportError> {
        let (mut stack, mut visited, mut previous) = (vec![root], BTreeSet::new(), None);
        while let Some(page) = stack.pop() {
            let page = match page {
                Page::Id(id) if visited.insert(id) => self.read_page(id)?,
                Page::Id(_) => return Err(ImportError::Corrupt("a page is referenced twice")),
                Page::Inline(page) => page,
            };
            let count = integer(&page, 10, 2)? as usize;
            let elements = (0..count).map(|index| PAGE_HEADER_BYTES + index * ELEMENT_BYTES);
            match integer(&page, 8, 2)? {
                BRANCH_PAGE => {
                    for at in elements.rev() {
                        stack.push(Page::Id(integer(&page, at + 8, 8)?));
                    }
                }
                LEAF_PAGE => {
                    for at in elements {
                        let start = at + integer(&page, at + 4, 4)? as usize;
                        let middle = start + integer(&page, at + 8, 4)? as usize;
                        let end = middle + integer(&page, at + 12, 4)? as usize;
                        if end > page.len() {
                            return Err(OUT_OF_BOUNDS);
                        }
                        let key = page.slice(start..middle);
                        if previous.replace(key.clone()).is_some_and(|previous| previous >= key) {
                            return Err(ImportError::Corrupt("keys are out of order"));
                        }
                        visit(key, page.slice(middle..end))?;
                    }
                }
                _ => return Err(ImportError::Corrupt("a tree page has an unknown type")),
            }
        }
        Ok(())
    }

    /// Reads a page with its overflow pages.
    fn read_page(&self, id: u64) -> Result<Bytes, ImportError> {
        let Meta { page_bytes, pages, .. } = self.meta;
        let invalid = ImportError::Corrupt("a page ID or length is invalid");
        if id >= pages {
            return Err(invalid);
        }
        let mut header = [0; PAGE_HEADER_BYTES];
        self.file.read_exact_at(&mut header, id * page_bytes)?;
        let span = integer(&header, 12, 4)? + 1;
        if integer(&header, 0, 8)? != id || span > pages - id {
            return Err(invalid);
        }
        let mut page = vec![0; (span * page_bytes) as usize];
        self.file.read_exact_at(&mut page, id * page_bytes)?;
        Ok(page.into())
    }
}
