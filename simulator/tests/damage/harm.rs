//! The kinds of damage, and the cases that they make with the entries of a folder.

use std::fmt;

use biplane_server_core::file_kinds::FileKind;
use biplane_simulator::play::Entries;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Harm {
    /// The undamaged control.
    Nothing,
    Delete,
    Empty,
    CutInHalf,
    CutLastByte,
    FlipFirst,
    FlipMiddle,
    FlipLast,
    /// Another bit on each node, so that every byte keeps two good copies.
    FlipApart,
    /// Zeros over the later half of the content, so that it looks as if it was never written. Only
    /// a single node gets it, since it has no peer that would know better.
    EraseEnd,
    EmptyDirectory,
}

impl Harm {
    const OF_FILES: [Self; 9] = [
        Self::Delete,
        Self::Empty,
        Self::CutInHalf,
        Self::CutLastByte,
        Self::FlipFirst,
        Self::FlipMiddle,
        Self::FlipLast,
        Self::FlipApart,
        Self::EraseEnd,
    ];

    pub(super) fn hits_a_file(self) -> bool {
        Self::OF_FILES.contains(&self)
    }

    pub(super) fn is_in_sample(self) -> bool {
        !matches!(self, Self::CutLastByte | Self::FlipLast)
    }
}

pub(super) struct Case {
    /// In the folder of the first node.
    pub(super) path: String,
    pub(super) harm: Harm,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.path, self.harm)
    }
}

impl Case {
    pub(super) fn all(folder: &Entries) -> Vec<Self> {
        let mut cases = vec![Self {
            path: String::new(),
            harm: Harm::Nothing,
        }];
        for (path, bytes) in folder {
            let harms: &[Harm] = match bytes {
                None => &[Harm::EmptyDirectory],
                Some(bytes) if bytes.is_empty() => &[Harm::Delete],
                Some(_) => &Harm::OF_FILES,
            };
            let path = || path.clone();
            cases.extend(harms.iter().map(|&harm| Self { path: path(), harm }));
        }
        cases
    }

    /// Damages the folder of a node. `first` is the undamaged folder of the first node.
    pub(super) fn apply(&self, first: &Entries, folder: &mut Entries, node: usize) {
        if self.harm == Harm::EmptyDirectory {
            return folder.retain(|path, _| !self.contains(path));
        }
        let Some(path) = self.path_in(first, folder) else {
            return;
        };
        let Some(Some(bytes)) = folder.get_mut(&path) else {
            return;
        };
        // Files that are created at their full size are mostly zeros, which nothing reads.
        let used = Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at] != 0));
        let at = |sixths: usize| used.get(used.len().saturating_sub(1) * sixths / 6).copied();
        let mut flip = |position: Option<usize>| position.map(|at| bytes[at] ^= 2);
        match self.harm {
            Harm::Delete => drop(folder.remove(&path)),
            Harm::Empty => bytes.clear(),
            Harm::CutInHalf => bytes.truncate(at(3).unwrap_or(0)),
            Harm::CutLastByte => bytes.truncate(at(6).unwrap_or(0)),
            Harm::FlipFirst => _ = flip(at(0)),
            Harm::FlipMiddle => _ = flip(at(3)),
            Harm::FlipLast => _ = flip(at(6)),
            Harm::FlipApart => _ = flip(at(3 + node)),
            Harm::EraseEnd => bytes[at(3).unwrap_or(0)..].fill(0),
            Harm::Nothing | Harm::EmptyDirectory => {}
        }
    }

    fn contains(&self, path: &str) -> bool {
        let below = path.strip_prefix(&self.path);
        below.is_some_and(|rest| rest.starts_with('/'))
    }

    /// The file in another node's folder. Some names have a random part, and go by their order.
    fn path_in(&self, first: &Entries, folder: &Entries) -> Option<String> {
        if folder.contains_key(&self.path) {
            return Some(self.path.clone());
        }
        let place = |path: &str| {
            let directory = path.rsplit_once('/').map(|parts| parts.0.to_owned());
            (directory, FileKind::of(path).map(|kind| kind.pattern))
        };
        let is_alike = |path: &&String| place(path) == place(&self.path);
        let index = first
            .keys()
            .filter(is_alike)
            .position(|path| *path == self.path)?;
        folder.keys().filter(is_alike).nth(index).cloned()
    }

    /// Whether `text` names a file that the damage has changed, or a directory that it has emptied.
    pub(super) fn is_named_in(&self, text: &str, before: &[Entries], after: &[Entries]) -> bool {
        let is_named = |path: &String| {
            let name = path.rsplit('/').next().expect("a name");
            // A number alone, as an offset file has, would match almost any text.
            let parts = if name.parse::<u64>().is_ok() { 2 } else { 1 };
            let start = path.rmatch_indices('/').nth(parts - 1);
            text.contains(&path[start.map_or(0, |(at, _)| at + 1)..])
        };
        let is_directory_named = self.harm == Harm::EmptyDirectory
            && (text.contains(&self.path) || text.contains("directory"));
        is_directory_named
            || before.iter().zip(after).any(|(before, after)| {
                let changed = before
                    .iter()
                    .filter(|(path, bytes)| after.get(*path) != Some(bytes));
                changed.map(|(path, _)| path).any(is_named)
            })
    }
}
