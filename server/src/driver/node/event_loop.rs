//! The loop: gives the core what has arrived, a bounded amount of each kind, and carries out its
//! outputs.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use biplane_journal::DiskErrorKind;
use biplane_metadata_plane::io::HaltReason;
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::ReplicaId;
use futures::FutureExt as _;
use futures::future::{BoxFuture, FusedFuture as _};
use tracing::{Instrument as _, error, info, warn};

use super::{Node, NodeEnd, read_turns};
use crate::core::{ClientInput, Halt, Health, Input, Job, JobOwner, Output, ShardJob, boot, spans};
use crate::driver::connection::ClientEvent;
use crate::driver::limits::count;
use crate::driver::node::advice;
use crate::driver::node::supervised::Report;
use crate::driver::os::{clock, mailbox, notify, runtime};
use crate::driver::peer::{self, PeerEvent};
use crate::driver::storage::boot_folder::BootFolder;
use crate::driver::storage::file_disk::FileDisk;

/// Items of one kind served before the others get their turn.
const BUDGET: usize = 128;
/// Ticks between two releases of unused frame memory.
const TRIM_TICKS: u64 = ticks_from_secs(1);
/// Ticks between two warnings about a full disk.
const FULL_WARNING_TICKS: u64 = ticks_from_secs(60);

/// Exit statuses of chapter 09 section 3.
const EXIT_FAILURE: u8 = 1;
const EXIT_LOG_LOST: u8 = 2;
const EXIT_SUPERBLOCK_STUCK: u8 = 3;

impl Node {
    /// Runs until the node is asked to stop, or cannot go on.
    pub async fn run(self) -> NodeEnd {
        let span = spans::node(self.identity.replica);
        self.turns().instrument(span).await
    }

    /// Binds the calling thread, which will run the loop, to its CPU if it has one.
    pub(crate) fn pin_thread(&self) {
        self.cpus.pin(0);
    }

    async fn turns(mut self) -> NodeEnd {
        // Only now can the caller's stop handle act on a signal that follows at once.
        notify::ready();
        self.inbox.bell.ring();
        let (mut end, mut is_clean) = 'run: loop {
            runtime::after_others(self.wait()).await;
            self.turn();
            if !self.core.waits_for_shard() {
                notify::alive();
            }
            if self.deferred.is_empty() {
                continue;
            }
            for output in std::mem::take(&mut self.deferred) {
                match output {
                    // A stop under way ends by itself.
                    Output::Halt(halt) if !self.listener.closing.load(Ordering::Relaxed) => {
                        let end = end_of(halt);
                        error!(reason = %end, "the node stops");
                        self.disconnect().await;
                        break 'run (end, false);
                    }
                    Output::Disconnect => {
                        self.disconnect().await;
                        self.space.guard().waive();
                        self.step(Input::Disconnected);
                        self.inbox.bell.ring();
                    }
                    Output::Stopped { .. } if self.core.has_unsaved() => {
                        let end = NodeEnd::Halted {
                            reason: "not all acknowledged messages were written and synced"
                                .to_owned(),
                            advice: advice::UNSAVED,
                            status: EXIT_FAILURE,
                        };
                        break 'run (end, false);
                    }
                    Output::Stopped { is_clean } => break 'run (NodeEnd::Stopped, is_clean),
                    _ => {}
                }
            }
        };
        self.compressor.shut_down();
        self.space.shut_down();
        // A lost file comes first, because it may be the cause of another halt.
        if let Some(loss) = self.disk.take().and_then(FileDisk::shut_down) {
            end = end_of(Halt::FileLost(loss));
            is_clean = false;
        }
        let mut folder = BootFolder::of(self.folder.current_path());
        if is_clean && let Err(error) = folder.run(boot::end_run) {
            warn!(%error, "cannot record the clean stop; the next start runs crash recovery");
        }
        info!(folder = %self.folder.path().display(), "stopped");
        self.key_watch.and_then(|it| it.refusal()).unwrap_or(end)
    }

    /// Until something has arrived or a tick is due.
    async fn wait(&mut self) {
        if self.alarm.is_terminated() {
            let tick: BoxFuture<'static, ()> = Box::pin(runtime::sleep(self.ticks.until_next()));
            self.alarm = tick.fuse();
        }
        futures::select_biased! {
            () = self.inbox.bell.wait().fuse() => {}
            () = &mut self.alarm => {}
        }
    }

    fn turn(&mut self) {
        if let Some(disk) = &mut self.disk {
            disk.record_waiting(self.inbox.clients.len(), self.core.tick());
        }
        self.wall_micros = clock::wall_micros();
        self.step(Input::Unwritten(self.listener.limits.unwritten()));
        // A report needs all shards here.
        self.step(Input::Threads(if self.questions.postponed.is_empty() {
            self.listener.threads.in_use()
        } else {
            1
        }));
        // Completions first: they release messages that peers and clients wait for.
        self.drain(|node| node.reads.next(&node.inbox.disk), Self::on_disk);
        self.drain(|node| mailbox::take(&node.inbox.peers_first), Self::on_peer);
        self.drain(|node| node.next_of_peers(), Self::on_peer);
        self.drain(|node| mailbox::take(&node.inbox.workers), Self::on_worker);
        self.drain(|node| mailbox::take(&node.inbox.clients), Self::on_client);
        // What the loop has read or written itself for these requests needs no further turn.
        self.drain(|node| node.reads.next(&node.inbox.disk), Self::on_disk);
        for _ in 0..self.ticks.due() {
            self.step(Input::DiskFull(self.space.is_full()));
            self.step(Input::InodesLow(self.space.lacks_inodes()));
            self.step(Input::SpareInodes(self.space.has_spare_inodes()));
            self.step(Input::DiskRoom(self.space.space_for_messages()));
            let (is_busy, room) = (self.compressor.is_busy(), self.space.jobs().room());
            self.step(Input::Compressor { is_busy, room });
            self.compressor
                .set_has_level(self.core.has_compression_level());
            if let Some(disk) = &self.disk {
                self.step(Input::Syncs(disk.sync_totals()));
            }
            self.step(Input::SinceBoot(clock::since_boot_micros()));
            if let Some(loss) = self.disk.as_ref().and_then(FileDisk::lost_file) {
                self.step(Input::FileLost(loss.to_owned()));
            }
            self.tick_links();
            self.step(Input::Tick);
            self.questions.status.time.set(self.core.time());
            self.balancer
                .on_tick(self.core.tick(), &self.listener.threads);
            if self.core.tick().is_multiple_of(TRIM_TICKS) {
                self.listener.frames.trim();
            }
        }
        if !self.questions.postponed.is_empty() {
            for question in std::mem::take(&mut self.questions.postponed) {
                self.answer(question);
            }
        }
        self.step(Input::DiskRoom(self.space.space_for_messages()));
        self.step(Input::EndOfBatch);
        if let Some(disk) = &mut self.disk {
            disk.hand_over();
        }
        self.listener.limits.apply(self.core.pressure());
        let status = &self.questions.status;
        *status.cluster.lock() = self.core.cluster_identity();
        status.set_frozen(self.core.is_frozen());
        status.update(self.core.metadata(), self.identity.replica);
        if let Some(watch) = &self.key_watch {
            watch.update(&self.core);
        }
        if self.reads.end_turn() || !self.inbox.disk.is_empty() {
            self.inbox.bell.ring();
        }
    }

    fn tick_links(&mut self) {
        for peer in (0..self.identity.replica_count()).map(ReplicaId) {
            if let Some(load) = self.mesh.as_ref().and_then(|mesh| mesh.tick(peer)) {
                self.step(Input::LinkLoad(peer, load));
            }
        }
    }

    fn drain<T>(&mut self, next: impl Fn(&mut Self) -> Option<T>, serve: impl Fn(&mut Self, T)) {
        for _ in 0..BUDGET {
            if self.shards_lent > 0 {
                self.take_back_shards();
            }
            match next(self) {
                Some(item) => serve(self, item),
                None => return,
            }
        }
        self.inbox.bell.ring();
    }

    /// The shard that the core waits for rings the bell when it comes back.
    fn next_of_peers(&self) -> Option<PeerEvent> {
        let is_due = !self.inbox.peers.is_empty() && !self.core.is_backlogged();
        is_due.then(|| self.inbox.peers.try_recv().ok())?
    }

    /// Before any other input: the thread of a shard has no job until the loop has seen its result.
    fn take_back_shards(&mut self) {
        for _ in 0..self.inbox.shards.len() {
            if let Ok(done) = self.inbox.shards.try_recv() {
                let done = done.unwrap_or_else(|panic| resume_unwind(panic));
                self.shards_lent -= 1;
                self.step(Input::ShardDone(done));
            }
        }
    }

    fn start_shard(&mut self, job: ShardJob) {
        self.shards_lent += 1;
        let back = self.shard_post.clone();
        self.listener.threads.call(job.thread(), move || {
            back.post(catch_unwind(AssertUnwindSafe(|| job.run())));
        });
    }

    fn on_disk(&mut self, done: biplane_journal::DiskCompletion) {
        // The planes retry the write; the node stops taking messages.
        if let Err(error) = &done.result
            && error.kind == DiskErrorKind::NoSpace
        {
            self.space.record_failure();
            let tick = self.core.tick();
            if self
                .full_warned
                .is_none_or(|warned| tick >= warned + FULL_WARNING_TICKS)
            {
                self.full_warned = Some(tick);
                warn!(%error, "the disk is full; writes wait for free space");
            }
        }
        let began = read_turns::is_read(&done).then(Instant::now);
        self.step(Input::Disk(done));
        if let Some(began) = began {
            self.reads.record_spent(began.elapsed());
        }
    }

    fn on_peer(&mut self, event: PeerEvent) {
        let input = match event {
            PeerEvent::Frame { from, frame } => {
                if let Some(bytes) = peer::inbound_cost(&frame) {
                    self.listener.limits.from_peers.give(bytes);
                }
                Input::Frame(from, frame)
            }
            PeerEvent::Up { replica } => {
                self.links.insert(replica);
                Input::Link(replica, true)
            }
            PeerEvent::Down { replica } => {
                self.links.remove(&replica);
                Input::Link(replica, false)
            }
        };
        self.step(input);
    }

    fn on_worker(&mut self, input: Input) {
        if matches!(input, Input::Stop) && !self.listener.closing.swap(true, Ordering::Relaxed) {
            notify::stopping();
        }
        self.step(input);
    }

    fn on_client(&mut self, event: ClientEvent) {
        match event {
            ClientEvent::Opened {
                id,
                address,
                transport,
                handle,
                first,
            } => {
                self.connections.insert(id, handle);
                self.step(Input::Client(id, ClientInput::Opened(address, transport)));
                first
                    .into_iter()
                    .for_each(|input| self.step(Input::Client(id, input)));
            }
            ClientEvent::Request(id, request, ticket) => {
                if let Some(handle) = self.connections.get_mut(&id) {
                    handle.keep(ticket);
                }
                // Another thread may have read it during this turn.
                if self.listener.threads.count() > 1 {
                    self.wall_micros = clock::wall_micros();
                }
                self.step(Input::Client(id, request));
            }
            ClientEvent::Input(id, input) => {
                if matches!(input, ClientInput::Closed) {
                    self.connections.remove(&id);
                }
                // A request may have arrived during this turn; its timestamp must not precede it.
                self.wall_micros = clock::wall_micros();
                self.step(Input::Client(id, input));
            }
            ClientEvent::Question(question) => self.answer(question),
        }
    }

    // A small send takes several steps, and a call that moves the input costs it 0.5 %.
    #[inline(always)]
    pub(super) fn step(&mut self, input: Input) {
        self.core.step(self.wall_micros, input, &mut self.outputs);
        if !self.outputs.is_empty() {
            self.carry_out();
        }
    }

    pub(super) fn carry_out(&mut self) {
        let mut outputs = std::mem::take(&mut self.outputs);
        for output in outputs.drain(..) {
            let (mesh, connection) = (self.mesh.as_ref(), |id| self.connections.get(&id));
            match output {
                Output::SendMetadata(to, frame) => _ = mesh.map(|it| it.send_first(to, frame)),
                Output::SendPartition(to, frame) => _ = mesh.map(|it| it.send(to, frame)),
                Output::Withdraw(ended) => _ = mesh.map(|mesh| mesh.withdraw(&ended)),
                Output::Reply(id, frame) => _ = connection(id).map(|it| it.send(frame)),
                Output::Release(id, size) => {
                    _ = self.connections.get_mut(&id).map(|it| it.release(size));
                }
                Output::LoggedIn(id) => {
                    if let Some(client) = connection(id).and_then(|handle| handle.client()) {
                        client.on_login(self.core.user_on(id).unwrap_or(u32::MAX));
                    }
                }
                // A connection with a full backlog asks to resume once it has drained.
                Output::Pause(id) if connection(id).is_some_and(|it| it.must_pause()) => {}
                // By way of the inbox, so that a client with a long queue gets only its turn.
                Output::Pause(id) => self.workers.post(Input::Client(id, ClientInput::Resume)),
                Output::Close(id) => _ = self.connections.remove(&id).map(|it| it.close()),
                Output::Identified(number, owner) => self.questions.identified(number, owner),
                Output::Evicted(number, result) => self.questions.evicted(number, result),
                Output::Exported(number, it) => self.questions.exports.finish(number, it),
                Output::Disk(request) => _ = self.disk.as_mut().map(|disk| disk.submit(request)),
                Output::Recover(recovery) => self.workers.recover(recovery),
                Output::RunShard(job) => self.start_shard(job),
                Output::Job(token, job) => self.start_job(token, job),
                Output::Health(health) => self.publish(health),
                Output::Fenced(..) | Output::Lost(_) => {}
                Output::Halt(_) | Output::Disconnect | Output::Stopped { .. } => {
                    self.deferred.push(output);
                }
            }
        }
        self.outputs = outputs;
    }

    /// A password is not verified for a client that has gone by the time its turn comes.
    fn start_job(&self, token: u64, job: Job) {
        let has_gone: Box<dyn FnOnce() -> bool + Send> = match self.core.job_owner(token) {
            Some(JobOwner::Connection(id)) => {
                let client = self
                    .connections
                    .get(&id)
                    .and_then(|it| it.client().cloned());
                Box::new(|| client.is_some_and(|client| client.is_closed()))
            }
            Some(JobOwner::Identify(number)) => {
                let answer = self.questions.answer_of(number);
                Box::new(|| answer.is_some_and(|answer| answer.is_closed()))
            }
            None => Box::new(|| false),
        };
        let limits = Arc::clone(&self.listener.limits);
        let is_wanted = Box::new(move || {
            let has_gone = has_gone();
            if has_gone {
                count(&limits.counts.logins_abandoned);
            }
            !has_gone
        });
        let counts = &self.listener.limits.counts;
        self.workers.submit(token, job, is_wanted, counts);
    }

    fn publish(&self, health: Health) {
        if self.supervised && health.has_new_status {
            let report = Report::Role {
                node: self.identity.replica.0,
                role: health.role.to_owned(),
                status: health.status.to_owned(),
                view: health.view,
                ready: health.is_ready(),
                reasons: health.readiness.as_ref().clone(),
            };
            report.print();
        }
        self.questions.status.set_readiness(health.readiness);
    }

    async fn disconnect(&mut self) {
        self.listener.closing.store(true, Ordering::Relaxed);
        // Connections that the loop has not heard of yet end with their events.
        self.inbox.clients.close();
        while self.inbox.clients.try_recv().is_ok() {}
        self.connections.values().for_each(|handle| handle.close());
        if let Some(http) = self.http.take() {
            http.shut_down();
        }
        let refused = self.listener.refused.total();
        info!(refused, "invalid client frames since the start");
        if let Some(mesh) = self.mesh.take() {
            // A link whose reader waits for capacity in the inbox would never end.
            self.inbox.peers_first.close();
            self.inbox.peers.close();
            mesh.shut_down().await;
            let counters = mesh.totals();
            info!(?counters, "closed the replica connections");
        }
        if let Some(quic) = self.quic.take() {
            quic.shut_down().await;
        }
        // The process may go on, and a listener without connections would otherwise never be ended.
        for listening in std::mem::take(&mut self.client_listeners) {
            listening.end_if_closing(&self.listener).await;
        }
    }
}

fn end_of(halt: Halt) -> NodeEnd {
    use biplane_vsr::HaltReason::AppendFailed;
    let status = match &halt {
        Halt::Metadata(HaltReason::SuperblockStuck) => EXIT_SUPERBLOCK_STUCK,
        Halt::Metadata(HaltReason::Journal(_) | HaltReason::Replica(AppendFailed { .. })) => {
            EXIT_LOG_LOST
        }
        _ => EXIT_FAILURE,
    };
    let (reason, advice) = match halt {
        Halt::Metadata(reason) => advice::metadata_halt(&reason),
        Halt::Conflict(how) => (
            format!("its metadata conflicts with the cluster's: {how}"),
            advice::CONFLICT,
        ),
        Halt::FileLost(loss) => (loss, advice::FILE_LOST),
        Halt::OldCopy => (
            "its data folder is an old copy".to_owned(),
            advice::OLD_COPY,
        ),
        Halt::Partition(group, why) => {
            (format!("partition {group}: {why}"), advice::PARTITION_HALT)
        }
    };
    NodeEnd::Halted {
        reason,
        advice,
        status,
    }
}
