//! Executes the ops that change files, on whichever form a segment has.

use std::io;
use std::sync::atomic::Ordering;

use biplane_journal::{Chunk, DiskOp, DiskPath};
use tracing::warn;

use super::{Form, Layer, Reader, StoredFile as _, WriteFiles, names};

/// The plain bytes that an expansion writes at once.
const PIECE_BYTES: u64 = 1 << 20;

impl Layer {
    /// Executes any op other than a read.
    pub(crate) fn execute(&self, files: &mut impl WriteFiles, op: &DiskOp) -> io::Result<()> {
        match op {
            DiskOp::Rename { from, to } => self.rename(files, from, to),
            DiskOp::RemoveTree { path } => {
                let _lock = self.locks.lock([path]);
                self.prepare_folder(files, path);
                files.execute(op)
            }
            // A compressed file is always synced. But a plain one that lacks unsynced bytes could
            // return, if its removal is not durable yet.
            DiskOp::Sync { path } => self.with_either_form(
                files,
                path,
                |files| files.execute(op),
                |files, _| sync_folder(files, path),
            ),
            _ if !names::is_segment(op.path()) => files.execute(op),
            _ => {
                let _lock = self.locks.lock([op.path()]);
                match self.settle(files, op.path())? {
                    Form::Plain => files.execute(op),
                    _ => self.change_compressed(files, op),
                }
            }
        }
    }

    /// Leaves a locked segment with at most one form. Returns [`Form::Compressed`] if there is a
    /// compressed file, whatever its content, and [`Form::Plain`] also if there is no file.
    pub(super) fn settle(&self, files: &mut impl WriteFiles, path: &DiskPath) -> io::Result<Form> {
        if !self.locks.take_unsynced(path).is_empty() {
            self.sync_removal(files, path)?;
        }
        let compressed = names::compressed(path)?;
        if !files.exists(&compressed)? {
            return Ok(Form::Plain);
        }
        if !files.exists(path)? {
            return Ok(Form::Compressed);
        }
        // The layer's own swaps leave equal lengths. Otherwise a person may have made the plain
        // file, and the compressed one may be the only copy of the messages.
        let len = self.open(files, &compressed)?.map(|it| it.plain_len());
        let is_copy = len == Some(files.open(path)?.size()?);
        self.retire_compressed(files, path, !is_copy)?;
        Ok(Form::Plain)
    }

    fn change_compressed(&self, files: &mut impl WriteFiles, op: &DiskOp) -> io::Result<()> {
        let path = op.path();
        let compressed = names::compressed(path)?;
        match op {
            DiskOp::Remove { .. } => {
                remove(files, compressed)?;
                return self.sync_removal(files, path);
            }
            DiskOp::Replace { .. } => {
                files.execute(op)?;
                return self.retire_compressed(files, path, false);
            }
            _ => {}
        }
        let Some(reader) = self.open(files, &compressed)? else {
            self.retire_compressed(files, path, true)?;
            return files.execute(op);
        };
        let plain_len = reader.plain_len();
        match op {
            DiskOp::Write { data, sync, .. } if Chunk::total(data) == 0 => match sync {
                true => sync_folder(files, path),
                false => Ok(()),
            },
            DiskOp::Write { offset, data, .. } if offset + Chunk::total(data) <= plain_len => {
                let slices: Vec<&[u8]> = data.iter().flat_map(Chunk::slices).collect();
                let (offset, patch) = reader.patch(*offset, &slices.concat())?;
                // No removed plain file may return and hide the patch.
                sync_folder(files, path)?;
                files.execute(&DiskOp::Write {
                    path: compressed,
                    offset,
                    data: vec![patch.into()],
                    sync: true,
                })
            }
            DiskOp::Truncate { len, .. } if *len == plain_len => sync_folder(files, path),
            DiskOp::Truncate { len, .. } => {
                self.expand(files, path, reader, plain_len.min(*len))?;
                files.execute(op)
            }
            _ => {
                self.expand(files, path, reader, plain_len)?;
                files.execute(op)
            }
        }
    }

    fn rename(
        &self,
        files: &mut impl WriteFiles,
        from: &DiskPath,
        to: &DiskPath,
    ) -> io::Result<()> {
        let _locks = self.locks.lock([from, to]);
        let mut settle = |path: &DiskPath| match names::is_segment(path) {
            true => self.settle(files, path),
            false => Ok(Form::Plain),
        };
        let (source, target) = (settle(from)?, settle(to)?);
        if source == Form::Plain {
            self.prepare_folder(files, from);
        } else if names::is_segment(to) && !files.exists(to)? {
            // No removed plain file may return under either name.
            sync_folders(files, from, to)?;
            rename(files, names::compressed(from)?, names::compressed(to)?)?;
            // The rename has happened, so it must not fail.
            if sync_folders(files, from, to).is_err() {
                self.locks.note_unsynced(from);
                self.locks.note_unsynced(to);
            }
            return Ok(());
        } else if let Some(reader) = self.open(files, &names::compressed(from)?)? {
            // Only a plain file can replace a plain file in one step.
            let len = reader.plain_len();
            self.expand(files, from, reader, len)?;
        }
        rename(files, from.clone(), to.clone())?;
        // The rename has happened, so it must not fail. The next change removes the other form.
        if target != Form::Plain
            && let Err(error) =
                sync_folder(files, from).and_then(|()| self.retire_compressed(files, to, false))
        {
            warn!(path = %to, %error, "the compressed form of a replaced segment is still there");
        }
        Ok(())
    }

    /// Finishes the layer's work below a locked folder that is about to lose its name. A failure
    /// must not prevent a quarantine or a deletion, and leaves at most an unused file.
    fn prepare_folder(&self, files: &mut impl WriteFiles, folder: &DiskPath) {
        for segment in self.locks.take_unsynced(folder) {
            let _ = sync_folder(files, &segment);
        }
        for segment in self.locks.jobs_within(folder) {
            let _ = names::compressing(&segment).and_then(|path| remove(files, path));
        }
    }

    /// Replaces the compressed form of a locked segment by a plain file of its first `len` bytes.
    fn expand<F: WriteFiles>(
        &self,
        files: &mut F,
        path: &DiskPath,
        mut reader: Reader<'_, F::File>,
        len: u64,
    ) -> io::Result<()> {
        let temporary = names::expanding(path)?;
        let mut has_damage = false;
        let mut copy = || {
            remove(files, temporary.clone())?;
            write(files, &temporary, 0, Vec::new())?;
            for offset in (0..len).step_by(PIECE_BYTES as usize) {
                let mut piece = vec![0; PIECE_BYTES.min(len - offset) as usize];
                has_damage |= reader.read_with_zeros(offset, &mut piece)?.1;
                write(files, &temporary, offset, piece)?;
            }
            files.execute(&DiskOp::Sync {
                path: temporary.clone(),
            })?;
            add_form(files, temporary.clone(), path.clone())
        };
        if let Err(error) = copy() {
            let _ = remove(files, temporary);
            return Err(error);
        }
        // The disk may have failed only for a moment, so the frames that were not read are kept.
        self.retire_compressed(files, path, has_damage)
    }

    /// Durably removes the compressed form of a locked segment, or quarantines it to `keep` it.
    fn retire_compressed(
        &self,
        files: &mut impl WriteFiles,
        path: &DiskPath,
        keep: bool,
    ) -> io::Result<()> {
        let compressed = names::compressed(path)?;
        self.begin_swap(files, path)?;
        if keep {
            let mut number = 1;
            while files.exists(&names::quarantined(path, number)?)? {
                number += 1;
            }
            let to = names::quarantined(path, number)?;
            warn!(%to, "a compressed segment is damaged or differs from the plain one; it is kept");
            rename(files, compressed, to)?;
        } else {
            remove(files, compressed)?;
        }
        self.sync_removal(files, path)
    }

    /// Makes the name of a segment's new form durable, so that the old one may be removed.
    pub(super) fn begin_swap(
        &self,
        files: &mut impl WriteFiles,
        path: &DiskPath,
    ) -> io::Result<()> {
        self.swaps.fetch_add(1, Ordering::SeqCst);
        sync_folder(files, path)
    }

    /// Makes the removal of one of a segment's forms durable. Otherwise it could return after a
    /// crash, with stale bytes. If the sync fails, the next change of the segment repeats it.
    pub(super) fn sync_removal(
        &self,
        files: &mut impl WriteFiles,
        path: &DiskPath,
    ) -> io::Result<()> {
        sync_folder(files, path).inspect_err(|_| self.locks.note_unsynced(path))
    }
}

/// Renames a finished temporary file to a segment's new form. The name of the old form is made
/// durable first, since a crash that undid an earlier rename would leave the segment twice.
pub(super) fn add_form(
    files: &mut impl WriteFiles,
    temporary: DiskPath,
    to: DiskPath,
) -> io::Result<()> {
    sync_folder(files, &to)?;
    rename(files, temporary, to)
}

/// Syncs the folder that has the file `path`.
fn sync_folder(files: &mut impl WriteFiles, path: &DiskPath) -> io::Result<()> {
    let path = path.parent().unwrap_or_else(DiskPath::root);
    files.execute(&DiskOp::SyncDir { path })
}

fn sync_folders(files: &mut impl WriteFiles, one: &DiskPath, other: &DiskPath) -> io::Result<()> {
    if one.parent() != other.parent() {
        sync_folder(files, other)?;
    }
    sync_folder(files, one)
}

pub(super) fn write(
    files: &mut impl WriteFiles,
    path: &DiskPath,
    offset: u64,
    bytes: Vec<u8>,
) -> io::Result<()> {
    files.execute(&DiskOp::Write {
        path: path.clone(),
        offset,
        data: vec![bytes.into()],
        sync: false,
    })
}

fn rename(files: &mut impl WriteFiles, from: DiskPath, to: DiskPath) -> io::Result<()> {
    files.execute(&DiskOp::Rename { from, to })
}

pub(super) fn remove(files: &mut impl WriteFiles, path: DiskPath) -> io::Result<()> {
    files.execute(&DiskOp::Remove { path })
}
