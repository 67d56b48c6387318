//! Names: directories whose entries are volatile until the directory is synced.
//!
//! Directories and files are inodes and a name is an entry of a directory inode, so that a
//! rename moves a whole subtree without touching what is below it, on the visible side at once
//! and on the durable side when the directories are synced.

use std::collections::BTreeMap;

use crate::disk::{DirEntry, DiskErrorKind};
use crate::path::DiskPath;

type InodeId = u64;
const ROOT: InodeId = 0;
/// Linux's `ENOTEMPTY`.
const NOT_EMPTY: DiskErrorKind = DiskErrorKind::Io(Some(39));

#[derive(Clone, Debug, Default)]
struct Directory {
    visible: BTreeMap<String, InodeId>,
    durable: BTreeMap<String, InodeId>,
}

#[derive(Clone, Debug)]
enum Inode<F> {
    Directory(Directory),
    File(F),
}

/// One entry of a directory gets another inode, or none.
#[derive(Clone, Debug)]
struct Part {
    directory: InodeId,
    name: String,
    inode: Option<InodeId>,
    /// Its directory was synced, and it waits for the other part of its rename.
    is_waiting: bool,
}

/// The names of one disk, with an `F` for each file.
#[derive(Clone, Debug)]
pub struct Tree<F> {
    inodes: BTreeMap<InodeId, Inode<F>>,
    next: InodeId,
    /// Unsynced changes of names by their numbers, each with the parts that are not durable yet.
    changes: Vec<(u64, Vec<Part>)>,
    next_change: u64,
}

impl<F> Default for Tree<F> {
    fn default() -> Self {
        let root = Inode::Directory(Directory::default());
        Self {
            inodes: BTreeMap::from([(ROOT, root)]),
            next: 1,
            changes: Vec::new(),
            next_change: 0,
        }
    }
}

impl<F: Default> Tree<F> {
    /// Returns the next number for a change, of a file's content or of a name.
    pub(crate) fn number_change(&mut self) -> u64 {
        self.next_change += 1;
        self.next_change
    }

    fn directory(&self, id: InodeId) -> Result<&Directory, DiskErrorKind> {
        match self.inodes.get(&id) {
            Some(Inode::Directory(directory)) => Ok(directory),
            _ => Err(DiskErrorKind::WrongKind),
        }
    }

    fn resolve(&self, path: &DiskPath) -> Result<InodeId, DiskErrorKind> {
        self.walk(path, |directory| &directory.visible)
    }

    fn walk(
        &self,
        path: &DiskPath,
        side: impl Fn(&Directory) -> &BTreeMap<String, InodeId>,
    ) -> Result<InodeId, DiskErrorKind> {
        let mut at = ROOT;
        for name in path.as_str().split('/').filter(|name| !name.is_empty()) {
            let entries = side(self.directory(at)?);
            at = *entries.get(name).ok_or(DiskErrorKind::NotFound)?;
        }
        Ok(at)
    }

    fn parent(&self, path: &DiskPath) -> Result<InodeId, DiskErrorKind> {
        let parent = path.parent().ok_or(DiskErrorKind::WrongKind)?;
        let id = self.resolve(&parent)?;
        self.directory(id)?;
        Ok(id)
    }

    fn create(&mut self, inode: Inode<F>) -> InodeId {
        let id = self.next;
        self.next += 1;
        self.inodes.insert(id, inode);
        id
    }

    fn link(&mut self, directory: InodeId, name: &str, inode: Option<InodeId>) {
        self.change(vec![Part {
            directory,
            name: name.to_owned(),
            inode,
            is_waiting: false,
        }]);
    }

    fn change(&mut self, parts: Vec<Part>) {
        for part in &parts {
            if let Some(Inode::Directory(directory)) = self.inodes.get_mut(&part.directory) {
                set(&mut directory.visible, part);
            }
        }
        let number = self.number_change();
        self.changes.push((number, parts));
    }

    /// The file at `path`.
    ///
    /// # Errors
    ///
    /// Absence, or a directory.
    pub fn file(&self, path: &DiskPath) -> Result<&F, DiskErrorKind> {
        match self.inodes.get(&self.resolve(path)?) {
            Some(Inode::File(file)) => Ok(file),
            _ => Err(DiskErrorKind::WrongKind),
        }
    }

    /// The file at `path`, to be changed.
    ///
    /// # Errors
    ///
    /// Absence, or a directory.
    pub fn file_mut(&mut self, path: &DiskPath) -> Result<&mut F, DiskErrorKind> {
        let id = self.resolve(path)?;
        match self.inodes.get_mut(&id) {
            Some(Inode::File(file)) => Ok(file),
            _ => Err(DiskErrorKind::WrongKind),
        }
    }

    /// The file a crash would leave at `path`, if its name is durable, and its inode.
    #[must_use]
    pub fn durable_file(&self, path: &DiskPath) -> Option<(u64, &F)> {
        let id = self.walk(path, |directory| &directory.durable).ok()?;
        match self.inodes.get(&id) {
            Some(Inode::File(file)) => Some((id, file)),
            _ => None,
        }
    }

    /// The file at `path`, created when absent; its name is volatile.
    ///
    /// # Errors
    ///
    /// No such directory, or a directory of that name.
    pub fn open_or_create(&mut self, path: &DiskPath) -> Result<&mut F, DiskErrorKind> {
        if self.resolve(path) == Err(DiskErrorKind::NotFound) {
            let directory = self.parent(path)?;
            let inode = Some(self.create(Inode::File(F::default())));
            self.link(directory, path.name(), inode);
        }
        self.file_mut(path)
    }

    /// Puts a new file in place of the one at `path`, if any; its name is volatile.
    ///
    /// # Errors
    ///
    /// No such directory, or a directory of that name.
    pub fn create_file(&mut self, path: &DiskPath, file: F) -> Result<(), DiskErrorKind> {
        let directory = self.parent(path)?;
        if self.is_directory(path) {
            return Err(DiskErrorKind::WrongKind);
        }
        let inode = Some(self.create(Inode::File(file)));
        self.link(directory, path.name(), inode);
        Ok(())
    }

    /// Creates one directory, unless it exists; its name is volatile.
    ///
    /// # Errors
    ///
    /// No parent directory, or a file of that name.
    pub fn create_dir(&mut self, path: &DiskPath) -> Result<(), DiskErrorKind> {
        if let Ok(id) = self.resolve(path) {
            return self.directory(id).map(drop);
        }
        let directory = self.parent(path)?;
        let inode = Some(self.create(Inode::Directory(Directory::default())));
        self.link(directory, path.name(), inode);
        Ok(())
    }

    /// Makes one name durable, and no other change of its directory.
    pub(crate) fn sync_name(&mut self, path: &DiskPath) -> Result<(), DiskErrorKind> {
        let directory = self.parent(path)?;
        self.sync_parts(directory, |name| name == path.name());
        Ok(())
    }

    /// Whether a directory has this name.
    #[must_use]
    pub fn is_directory(&self, path: &DiskPath) -> bool {
        self.resolve(path).and_then(|id| self.directory(id)).is_ok()
    }

    /// Renames a file or a directory.
    ///
    /// # Errors
    ///
    /// No such entry or directory, a target of the other kind, or one that is not empty.
    pub fn rename(&mut self, from: &DiskPath, to: &DiskPath) -> Result<(), DiskErrorKind> {
        let inode = self.resolve(from)?;
        let source = self.parent(from)?;
        let directory = self.parent(to)?;
        if let Some(target) = self.resolve(to).ok().filter(|target| *target != inode) {
            match (self.directory(inode), self.directory(target)) {
                (Ok(_), Ok(target)) if !target.visible.is_empty() => return Err(NOT_EMPTY),
                (Ok(_), Ok(_)) | (Err(_), Err(_)) => {}
                _ => return Err(DiskErrorKind::WrongKind),
            }
        }
        self.change(vec![
            Part {
                directory: source,
                name: from.name().to_owned(),
                inode: None,
                is_waiting: false,
            },
            Part {
                directory,
                name: to.name().to_owned(),
                inode: Some(inode),
                is_waiting: false,
            },
        ]);
        Ok(())
    }

    /// Removes a file, or a directory with everything below it; absence is no error.
    ///
    /// # Errors
    ///
    /// A directory where a file was expected.
    pub fn remove(&mut self, path: &DiskPath, whole_tree: bool) -> Result<(), DiskErrorKind> {
        let id = match self.resolve(path) {
            Err(DiskErrorKind::NotFound) => return Ok(()),
            other => other?,
        };
        if !whole_tree && matches!(self.inodes.get(&id), Some(Inode::Directory(_))) {
            return Err(DiskErrorKind::WrongKind);
        }
        let directory = self.parent(path)?;
        self.link(directory, path.name(), None);
        Ok(())
    }

    /// Creates directories durably.
    ///
    /// # Errors
    ///
    /// A file in the way.
    pub fn create_dirs(&mut self, path: &DiskPath) -> Result<(), DiskErrorKind> {
        let mut at = ROOT;
        for name in path.as_str().split('/').filter(|name| !name.is_empty()) {
            let next = match self.directory(at)?.visible.get(name) {
                Some(&id) => id,
                None => {
                    let inode = self.create(Inode::Directory(Directory::default()));
                    self.link(at, name, Some(inode));
                    inode
                }
            };
            self.directory(next)?;
            self.sync_parts(at, |_| true);
            at = next;
        }
        Ok(())
    }

    /// Makes the names of a directory durable.
    ///
    /// # Errors
    ///
    /// No such directory.
    pub fn sync_dir(&mut self, path: &DiskPath) -> Result<(), DiskErrorKind> {
        let id = self.resolve(path)?;
        self.directory(id)?;
        self.sync_parts(id, |_| true);
        Ok(())
    }

    /// The same, but a rename between two directories becomes durable only once both are synced.
    pub(crate) fn sync_dir_with_whole_renames(
        &mut self,
        path: &DiskPath,
    ) -> Result<(), DiskErrorKind> {
        let id = self.resolve(path)?;
        self.directory(id)?;
        for (number, mut change) in std::mem::take(&mut self.changes) {
            for part in &mut change {
                part.is_waiting |= part.directory == id;
            }
            if change.iter().all(|part| part.is_waiting) {
                self.make_durable(&change)
            } else {
                self.changes.push((number, change))
            }
        }
        Ok(())
    }

    fn make_durable(&mut self, change: &[Part]) {
        for part in change {
            if let Some(Inode::Directory(directory)) = self.inodes.get_mut(&part.directory) {
                set(&mut directory.durable, part);
            }
        }
    }

    fn sync_parts(&mut self, id: InodeId, is_covered: impl Fn(&str) -> bool) {
        let Some(Inode::Directory(directory)) = self.inodes.get_mut(&id) else {
            return;
        };
        for (_, change) in &mut self.changes {
            change.retain(|part| {
                if part.directory != id || !is_covered(&part.name) {
                    return true;
                }
                set(&mut directory.durable, part);
                false
            });
        }
        self.changes.retain(|(_, change)| !change.is_empty());
    }

    /// Entries of a directory; none when it does not exist.
    ///
    /// # Errors
    ///
    /// A file.
    pub fn list(&self, path: &DiskPath) -> Result<Vec<DirEntry>, DiskErrorKind> {
        let id = match self.resolve(path) {
            Err(DiskErrorKind::NotFound) => return Ok(Vec::new()),
            other => other?,
        };
        let entries = self.directory(id)?.visible.iter();
        Ok(entries
            .map(|(name, id)| DirEntry {
                name: name.clone(),
                is_dir: matches!(self.inodes.get(id), Some(Inode::Directory(_))),
            })
            .collect())
    }

    /// The numbers of the changes of names that no sync has covered.
    pub fn unsynced_names(&self) -> impl Iterator<Item = u64> {
        self.changes.iter().map(|(number, _)| *number)
    }

    /// Every file, also those that have lost their names.
    pub fn files(&self) -> impl Iterator<Item = &F> {
        self.inodes.values().filter_map(|inode| match inode {
            Inode::File(file) => Some(file),
            Inode::Directory(_) => None,
        })
    }

    /// Simulates a power cut. `keeps_name` says whether an unsynced change of names had reached the
    /// disk, and then `crash_file` gets each file. Both draw from `fates`.
    pub fn crash<T>(
        &mut self,
        fates: &mut T,
        keeps_name: impl Fn(&mut T, u64) -> bool,
        crash_file: impl Fn(&mut T, &mut F),
    ) {
        for (number, change) in std::mem::take(&mut self.changes) {
            if keeps_name(fates, number) {
                self.make_durable(&change);
            }
        }
        for inode in self.inodes.values_mut() {
            match inode {
                Inode::File(file) => crash_file(fates, file),
                Inode::Directory(directory) => directory.visible.clone_from(&directory.durable),
            }
        }
        self.forget_unreachable();
    }

    fn forget_unreachable(&mut self) {
        let mut reached = BTreeMap::new();
        let mut open = vec![ROOT];
        while let Some(id) = open.pop() {
            let Some(inode) = self.inodes.remove(&id) else {
                continue;
            };
            if let Inode::Directory(directory) = &inode {
                open.extend(directory.visible.values().copied());
            }
            reached.insert(id, inode);
        }
        self.inodes = reached;
    }

    /// Every file with its path, in the order of names.
    pub fn for_each_file(&mut self, mut visit: impl FnMut(&str, &mut F)) {
        let mut open = vec![(String::new(), ROOT)];
        while let Some((path, id)) = open.pop() {
            match self.inodes.get_mut(&id) {
                Some(Inode::File(file)) => visit(&path, file),
                Some(Inode::Directory(directory)) => {
                    open.extend(directory.visible.iter().rev().map(|(name, &id)| {
                        let slash = if path.is_empty() { "" } else { "/" };
                        (format!("{path}{slash}{name}"), id)
                    }));
                }
                None => {}
            }
        }
    }
}

fn set(entries: &mut BTreeMap<String, InodeId>, part: &Part) {
    match part.inode {
        Some(inode) => entries.insert(part.name.clone(), inode),
        None => entries.remove(&part.name),
    };
}
