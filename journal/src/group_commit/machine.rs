//! The steps of group commit: gathering writes, writing a batch, beginning an epoch and retiring
//! one.

use super::format::{
    BLOCK_BYTES, Head, empty_file, encode, entry_len, redo_dir, redo_path, stored_len,
};
use super::marker::Marker;
use super::replay::{Overlay, ReplayedView};
use super::{
    ALLOWANCE_BYTES_PER_TICK, Files, GATHERED_NAME, GroupCommit, QUEUE_FILES, QUEUE_REDO,
    RETRY_TICKS, is_witness_write,
};
use crate::disk::{
    Chunk, DiskCompletion, DiskError, DiskErrorKind, DiskOp, DiskReply, DiskRequest, DiskView,
    QueueId,
};
use crate::path::DiskPath;

/// The size of a batch and its copy at which it accepts no further write.
const BATCH_BYTES_MAX: u64 = 2 << 20;

impl GroupCommit {
    /// Gathers a request or passes it to the disk. Returns it if it must wait.
    pub(super) fn route(
        &mut self,
        request: DiskRequest,
        out: &mut Vec<DiskRequest>,
    ) -> Option<DiskRequest> {
        let in_flight = self.in_flight.get(&request.queue).copied();
        let super::InFlight { gathered, direct } = in_flight.unwrap_or_default();
        let len = self.gatherable_len(&request.op);
        if len.is_some_and(|len| self.is_gathered(len)) {
            if direct > 0 {
                return Some(request);
            }
            if self.files == Files::Failed {
                self.refuse(request);
                return None;
            }
            self.spend_allowance(len);
            self.in_flight_of(request.queue).gathered += 1;
            self.queued.push_back(request);
            return None;
        }
        let is_blocked = self.is_blocked(&request.op);
        if (is_blocked || direct == 0 && is_witness_write(&request.op))
            && self.files == Files::Failed
        {
            self.refuse(request);
            return None;
        }
        if gathered > 0 || is_blocked || direct > 0 && is_witness_write(&request.op) {
            return Some(request);
        }
        self.spend_allowance(len);
        self.in_flight_of(request.queue).direct += 1;
        // A truncation is not retried here, because on a full disk the log rewrites its file
        // instead.
        let is_write = matches!(request.op, DiskOp::Write { .. } | DiskOp::Replace { .. });
        if is_write && request.op.path().name() == GATHERED_NAME {
            let place = (request.queue, request.token);
            self.retryable.insert(place, request.op.clone());
        }
        out.push(request);
        None
    }

    fn in_flight_of(&mut self, queue: QueueId) -> &mut super::InFlight {
        self.in_flight.entry(queue).or_default()
    }

    /// Returns the next completion, which the caller passes to the request's submitter.
    pub fn next_answer(&mut self) -> Option<DiskCompletion> {
        self.answers.pop_front()
    }

    /// `inner` with every write in place that its file does not have yet. While group commit is
    /// running, all reads of files must go through this view.
    #[must_use]
    pub fn view<'a>(&'a self, inner: &'a dyn DiskView) -> ReplayedView<'a> {
        ReplayedView::new(inner, [&self.retiring, &self.dirty])
    }

    /// What [`Self::view`] lays over the files now, for a reader on another thread. The payloads
    /// are shared, not copied.
    #[must_use]
    pub fn overlay(&self) -> Overlay {
        Overlay {
            layers: [self.retiring.clone(), self.dirty.clone()],
        }
    }

    /// Whether nothing is under way and nothing waits. Writes of the present epoch may still be
    /// in the redo file alone.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.queued.is_empty()
            && self.writing.is_none()
            && !matches!(self.marker, Marker::Writing(_))
            && self.flushing.is_empty()
            && self.waiting.is_empty()
            && self.in_flight.values().all(super::InFlight::is_empty)
            && self.answers.is_empty()
    }

    /// Handles the completion of any request that this machine has passed to the disk. Then fetch
    /// the results with [`Self::next_answer`], and call [`Self::flush`].
    pub fn complete(&mut self, completion: DiskCompletion, out: &mut Vec<DiskRequest>) {
        let (queue, token) = (completion.queue, completion.token);
        if let Some(op) = self.retryable.remove(&(queue, token))
            && let Err(error) = &completion.result
            && error.kind == DiskErrorKind::NoSpace
        {
            self.out_of_space.push(DiskRequest { queue, token, op });
            self.retry_at = self.now + RETRY_TICKS;
            return;
        }
        if completion.queue == QUEUE_FILES {
            self.on_file(completion.token, completion.result, out);
        } else if queue == QUEUE_REDO && self.marker == Marker::Writing(token) {
            self.on_marker_written(completion.result.is_ok());
        } else if completion.queue == QUEUE_REDO {
            self.on_redo(completion.result);
        } else {
            self.in_flight_of(completion.queue).direct -= 1;
            self.answer(completion);
        }
        self.release(out);
    }

    /// Queues a completion for the caller. If a write has failed, the witness rows that wait for it
    /// fail too, because they would name records that do not exist.
    fn answer(&mut self, completion: DiskCompletion) {
        let queue = completion.queue;
        let has_failed = completion.result.is_err();
        self.answers.push_back(completion);
        if has_failed
            && let Some(requests) = self.waiting.get_mut(&queue)
            && requests
                .front()
                .is_some_and(|request| is_witness_write(&request.op))
            && let Some(rows) = requests.pop_front()
        {
            self.refuse(rows);
        }
    }

    /// Checks again which of the waiting requests can proceed.
    fn release(&mut self, out: &mut Vec<DiskRequest>) {
        if self.waiting.is_empty() {
            return;
        }
        let queues: Vec<QueueId> = self.waiting.keys().copied().collect();
        for queue in queues {
            let Some(mut requests) = self.waiting.remove(&queue) else {
                continue;
            };
            while let Some(request) = requests.pop_front() {
                if let Some(request) = self.route(request, out) {
                    requests.push_front(request);
                    break;
                }
            }
            if !requests.is_empty() {
                self.waiting.insert(queue, requests);
            }
        }
    }

    fn refuse(&mut self, request: DiskRequest) {
        let DiskRequest { queue, token, op } = request;
        self.answers.push_back(DiskCompletion {
            queue,
            token,
            result: Err(DiskError {
                verb: op.verb(),
                path: op.path().clone(),
                kind: DiskErrorKind::Io(None),
            }),
        });
    }

    /// Starts the next batch when none is under way: everything that has been submitted since
    /// the last one goes into it.
    pub fn flush(&mut self, out: &mut Vec<DiskRequest>) {
        if self.writing.is_some() {
            return;
        }
        match self.files {
            Files::Absent if !self.queued.is_empty() => self.create_files(out),
            Files::Ready => self.next_batch(out),
            _ => {}
        }
    }

    fn next_batch(&mut self, out: &mut Vec<DiskRequest>) {
        self.write_marker(out);
        let should_end_epoch = self.should_end_epoch();
        if should_end_epoch && self.retired + 1 == self.epoch {
            self.begin_epoch(out);
        }
        let mut writes = Vec::new();
        let mut length = 0;
        while let Some(request) = self.queued.front() {
            let longer = length + entry_len(&request.op);
            let is_full = stored_len(longer) > BATCH_BYTES_MAX && !writes.is_empty();
            if is_full || !self.batch_fits(longer) {
                break;
            }
            length = longer;
            writes.extend(self.queued.pop_front());
        }
        let must_retire =
            self.flushed > self.retired && (should_end_epoch || !self.waiting.is_empty());
        if !writes.is_empty() || must_retire {
            self.write_batch(writes, length, out);
        }
    }

    /// Whether a batch with entries of `length` bytes fits and leaves space for an empty batch that
    /// retires an epoch.
    fn batch_fits(&self, length: u64) -> bool {
        self.len + stored_len(length) + stored_len(0) <= self.config.file_bytes
            && self.entry_bytes + length <= self.entry_bytes_max
    }

    /// Whether the present epoch should end: its file is full, or a request waits for a file that
    /// has writes in this epoch.
    fn should_end_epoch(&self) -> bool {
        let is_full = |request: &DiskRequest| !self.batch_fits(entry_len(&request.op));
        let waits = |request: &DiskRequest| self.touched(&request.op, &self.dirty);
        self.queued.front().is_some_and(is_full)
            || self
                .waiting
                .values()
                .any(|requests| requests.front().is_some_and(waits))
    }

    /// Begins the next epoch in the other file, and writes back the present one.
    fn begin_epoch(&mut self, out: &mut Vec<DiskRequest>) {
        debug_assert!(self.retiring.is_empty(), "one epoch is retired at a time");
        self.retiring = std::mem::take(&mut self.dirty);
        self.epoch += 1;
        self.batch = 0;
        self.len = BLOCK_BYTES;
        self.entry_bytes = 0;
        self.flush_files(out);
    }

    fn write_batch(
        &mut self,
        mut writes: Vec<DiskRequest>,
        length: u64,
        out: &mut Vec<DiskRequest>,
    ) {
        let head = Head {
            epoch: self.epoch,
            batch: self.batch,
            retired: self.flushed,
        };
        let data = encode(head, &writes, self.config.salt);
        for request in &mut writes {
            if let DiskOp::Write {
                path, offset, data, ..
            } = &mut request.op
            {
                let write = (*offset, std::mem::take(data));
                match self.dirty.get_mut(path) {
                    Some(earlier) => earlier.push(write),
                    None => _ = self.dirty.insert(path.clone(), vec![write]),
                }
            }
        }
        let op = DiskOp::Write {
            path: redo_path(self.epoch),
            offset: self.len,
            data,
            sync: true,
        };
        self.batch += 1;
        self.len += stored_len(length);
        self.entry_bytes += length;
        self.retired_in_flight = self.flushed;
        self.writing = Some(writes);
        let token = self.submit_own(QUEUE_REDO, op.clone(), out);
        self.retryable.insert((QUEUE_REDO, token), op);
    }

    pub(super) fn submit_own(
        &mut self,
        queue: QueueId,
        op: DiskOp,
        out: &mut Vec<DiskRequest>,
    ) -> u64 {
        self.token += 1;
        let token = self.token;
        out.push(DiskRequest { queue, token, op });
        token
    }

    fn create_files(&mut self, out: &mut Vec<DiskRequest>) {
        self.files = Files::Creating;
        self.submit_own(QUEUE_REDO, DiskOp::CreateDirs { path: redo_dir() }, out);
        let data = empty_file(self.config.salt, self.config.file_bytes);
        for path in [redo_path(0), redo_path(1)] {
            let data = data.clone();
            self.submit_own(QUEUE_REDO, DiskOp::Replace { path, data }, out);
        }
        self.changes_left = 3;
        self.change_failed = false;
    }

    fn on_redo(&mut self, result: Result<DiskReply, DiskError>) {
        match self.files {
            Files::Creating => {
                self.change_failed |= result.is_err();
                self.changes_left -= 1;
                if self.changes_left > 0 {
                    return;
                }
                if self.change_failed {
                    self.disable_redo_files();
                } else {
                    self.files = Files::Ready;
                }
            }
            _ => self.on_batch(result),
        }
    }

    /// Continues without redo files, so that every write is synced in its own file.
    fn disable_redo_files(&mut self) {
        self.files = Files::Off;
        while let Some(request) = self.queued.pop_back() {
            self.in_flight_of(request.queue).gathered -= 1;
            let requests = self.waiting.entry(request.queue).or_default();
            requests.push_front(request);
        }
    }

    fn on_batch(&mut self, result: Result<DiskReply, DiskError>) {
        let mut answered: Vec<DiskRequest> = self.writing.take().unwrap_or_default();
        let failed = result.err().map(|error| error.kind);
        if failed.is_some() {
            // The file's content is unknown now. No more writes may be confirmed; a log whose write
            // is refused stops, and a restart finds out what is there.
            self.files = Files::Failed;
            answered.extend(std::mem::take(&mut self.queued));
        } else {
            self.retired = self.retired_in_flight;
            if self.retired + 1 == self.epoch {
                self.retiring.clear();
            }
        }
        for DiskRequest { queue, token, op } in answered {
            self.in_flight_of(queue).gathered -= 1;
            let result = match failed {
                None => Ok(DiskReply::Done),
                Some(kind) => Err(DiskError {
                    verb: op.verb(),
                    path: op.path().clone(),
                    kind,
                }),
            };
            self.answer(DiskCompletion {
                queue,
                token,
                result,
            });
        }
    }

    /// Writes and syncs every file of the epoch that is being retired.
    pub(super) fn flush_files(&mut self, out: &mut Vec<DiskRequest>) {
        let paths: Vec<DiskPath> = self.retiring.keys().cloned().collect();
        for path in &paths {
            self.flush_file(path, out);
        }
        self.finish_flush(out);
    }

    /// Writes back one file. Adjacent writes are merged, and the last one syncs them all.
    pub(super) fn flush_file(&mut self, path: &DiskPath, out: &mut Vec<DiskRequest>) {
        let mut runs: Vec<(u64, Vec<Chunk>, u64)> = Vec::new();
        for (offset, data) in self.retiring.get(path).into_iter().flatten() {
            let len = Chunk::total(data);
            match runs.last_mut() {
                Some((_, run, end)) if end == offset => {
                    run.extend(data.iter().cloned());
                    *end += len;
                }
                _ => runs.push((*offset, data.clone(), offset + len)),
            }
        }
        let last = runs.len().saturating_sub(1);
        for (index, (offset, data, _)) in runs.into_iter().enumerate() {
            let op = DiskOp::Write {
                path: path.clone(),
                offset,
                data,
                sync: index == last,
            };
            let token = self.submit_own(QUEUE_FILES, op, out);
            self.flushing.insert(token, path.clone());
        }
    }

    fn on_file(
        &mut self,
        token: u64,
        result: Result<DiskReply, DiskError>,
        out: &mut Vec<DiskRequest>,
    ) {
        let Some(path) = self.flushing.remove(&token) else {
            self.on_removed(result.is_ok(), out);
            return;
        };
        match result {
            // The folder was removed meanwhile, so these writes have no destination.
            Ok(_) => {}
            Err(error) if error.kind == DiskErrorKind::NotFound => {}
            Err(_) => {
                if !self.unflushed.contains(&path) {
                    self.unflushed.push(path);
                }
                self.retry_at = self.now + RETRY_TICKS;
            }
        }
        self.finish_flush(out);
    }

    /// Once every file has its writes, the epoch can be retired.
    pub(super) fn finish_flush(&mut self, out: &mut Vec<DiskRequest>) {
        if !self.flushing.is_empty() || !self.unflushed.is_empty() {
            return;
        }
        if self.files == Files::Removing {
            self.remove_replayed(out);
        } else if self.flushed + 1 < self.epoch {
            self.flushed = self.epoch - 1;
        }
    }

    /// Removes the redo files of an earlier process. The older epoch goes first, because a replay
    /// of it alone would undo newer writes.
    pub(super) fn remove_replayed(&mut self, out: &mut Vec<DiskRequest>) {
        self.change_failed = false;
        if self.marker == Marker::Present {
            return self.remove_marker(out);
        }
        for path in self.replayed.clone() {
            self.submit_own(QUEUE_FILES, DiskOp::Remove { path }, out);
            self.submit_own(QUEUE_FILES, DiskOp::SyncDir { path: redo_dir() }, out);
            self.changes_left += 2;
        }
    }

    fn on_removed(&mut self, succeeded: bool, out: &mut Vec<DiskRequest>) {
        self.change_failed |= !succeeded;
        self.changes_left -= 1;
        if self.changes_left > 0 {
            return;
        }
        if self.change_failed {
            self.retry_at = self.now + RETRY_TICKS;
            return;
        }
        let was_marker = std::mem::replace(&mut self.marker, Marker::Absent(0)) == Marker::Present;
        if was_marker && !self.replayed.is_empty() {
            return self.remove_replayed(out);
        }
        self.replayed.clear();
        self.retiring.clear();
        self.files = Files::Absent;
    }

    /// Advances time by one tick of 10 ms, and retries what has failed. Call [`Self::flush`]
    /// afterwards.
    pub fn tick(&mut self, out: &mut Vec<DiskRequest>) {
        self.now += 1;
        self.in_flight.retain(|_, requests| !requests.is_empty());
        self.allowance = (self.allowance + ALLOWANCE_BYTES_PER_TICK).min(self.config.file_bytes);
        if self.now < self.retry_at {
            return;
        }
        for request in std::mem::take(&mut self.out_of_space) {
            let place = (request.queue, request.token);
            self.retryable.insert(place, request.op.clone());
            out.push(request);
        }
        if !self.unflushed.is_empty() {
            for path in std::mem::take(&mut self.unflushed) {
                self.flush_file(&path, out);
            }
        } else if self.files == Files::Removing && self.change_failed && self.changes_left == 0 {
            self.remove_replayed(out);
        }
    }
}
