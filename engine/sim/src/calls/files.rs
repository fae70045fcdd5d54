//! A user's file system, in memory. A crash undoes all that was not synced.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use engine::internal::procedure::{File, Files};

#[derive(Default)]
struct Contents {
    current: Vec<u8>,
    durable: Vec<u8>,
}

type Names = BTreeMap<PathBuf, Rc<RefCell<Contents>>>;

/// A directory is only the parent in the paths of its files.
#[derive(Default)]
struct State {
    current: Names,
    durable: Names,
    partial_files: u64,
}

/// Clones share the files.
#[derive(Clone, Default)]
pub(crate) struct MemoryFiles(Rc<RefCell<State>>);

impl MemoryFiles {
    /// Returns a file system on which these files are durable.
    pub(crate) fn with(files: &BTreeMap<PathBuf, Vec<u8>>) -> Self {
        let file = |(path, data): (&PathBuf, &Vec<u8>)| {
            let contents = Contents { current: data.clone(), durable: data.clone() };
            (path.clone(), Rc::new(RefCell::new(contents)))
        };
        let durable = Names::from_iter(files.iter().map(file));
        Self(Rc::new(RefCell::new(State { current: durable.clone(), durable, partial_files: 0 })))
    }

    /// Returns the current contents of all files.
    pub(crate) fn contents(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let files = &self.0.borrow().current;
        files.iter().map(|(path, file)| (path.clone(), file.borrow().current.clone())).collect()
    }

    pub(crate) fn lose_unsynced(&self) {
        let State { current, durable, .. } = &mut *self.0.borrow_mut();
        current.clone_from(durable);
        for file in current.values() {
            let Contents { current, durable } = &mut *file.borrow_mut();
            current.clone_from(durable);
        }
    }
}

impl Files for MemoryFiles {
    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let contents = Rc::clone(self.0.borrow().current.get(path).ok_or(ErrorKind::NotFound)?);
        Ok(Box::new(OpenFile { contents, position: 0 }))
    }

    fn create(&self, path: &Path, _: u32) -> io::Result<Box<dyn File>> {
        self.0
            .borrow_mut()
            .current
            .entry(path.to_owned())
            .or_default()
            .borrow_mut()
            .current
            .clear();
        self.open(path)
    }

    fn create_new(&self, path: &Path, mode: u32) -> io::Result<Box<dyn File>> {
        if self.0.borrow().current.contains_key(path) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        self.create(path, mode)
    }

    fn create_dir(&self, path: &Path) -> io::Result<bool> {
        Ok(!self.0.borrow().current.keys().any(|file| file.starts_with(path)))
    }

    fn partial_path(&self, target: &Path) -> PathBuf {
        let state = &mut *self.0.borrow_mut();
        state.partial_files += 1;
        target.with_extension(format!("{}.partial", state.partial_files))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let files = &mut self.0.borrow_mut().current;
        let contents = files.remove(from).ok_or(ErrorKind::NotFound)?;
        files.insert(to.to_owned(), contents);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.borrow_mut().current.remove(path).map(drop).ok_or(ErrorKind::NotFound.into())
    }

    fn sync(&self, path: &Path) -> io::Result<()> {
        if let Ok(file) = self.open(path) {
            return file.sync();
        }
        let State { current, durable, .. } = &mut *self.0.borrow_mut();
        let is_inside = |file: &PathBuf| file.parent() == Some(path);
        durable.retain(|file, _| !is_inside(file));
        durable.extend(current.clone().into_iter().filter(|(file, _)| is_inside(file)));
        Ok(())
    }
}

struct OpenFile {
    contents: Rc<RefCell<Contents>>,
    /// The position of reads. Writes append.
    position: usize,
}

impl Read for OpenFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length =
            self.contents.borrow().current.get(self.position..).unwrap_or_default().read(buffer)?;
        self.position += length;
        Ok(length)
    }
}

impl Write for OpenFile {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.contents.borrow_mut().current.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl File for OpenFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.contents.borrow().current.get(offset as usize..).unwrap_or_default().read_exact(buffer)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.contents.borrow().current.len() as u64)
    }

    fn sync(&self) -> io::Result<()> {
        let Contents { current, durable } = &mut *self.contents.borrow_mut();
        durable.clone_from(current);
        Ok(())
    }
}
