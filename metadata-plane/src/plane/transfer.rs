//! State transfer: fetches the snapshot and the client table from the primary, installs them, and
//! serves them to peers. A replica needs it when its peers' logs no longer have the ops that it
//! lacks (protocol specification, chapter 04, section 3).
//!
//! An install takes effect at one point, when the new snapshot file is durable. Until then, both
//! the memory and the disk have the old state; afterwards, both have the new one.

use biplane_state_transfer::{
    ArtifactSource, ArtifactSpec, Gate, MetadataGate, MetadataInstall, MetadataInstallFacts, Offer,
    OfferSpec, ProvideOutput, ProviderView, PullOutput, PullView, Puller, artifact_kind,
    decide_metadata,
};
use biplane_vsr::sessions::ClientTable;
use biplane_vsr::{TransferNotice, TransferStage};
use biplane_wire::{
    Op, ReplicaId, RequestStateChunkHeader, RequestStateTransferHeader, StateChunkHeader,
    StateTransferTargetHeader, Typed,
};

use super::stale_grants::StaleGrants;
use super::storage::{SavedSnapshot, SnapshotOpRecord};
use super::{MetadataPlane, conflict};
use crate::io::Output;
use crate::sessions;
use crate::snapshot::{Snapshot, decode_snapshot};
use crate::state::topology::TopologyChange;

/// A downloaded state that is being installed.
pub(crate) struct Install {
    saved: SavedSnapshot,
    snapshot: Snapshot,
    table: ClientTable,
    /// The last op whose effects `table` contains. It may be above the snapshot's op.
    client_table_op: Op,
    commit_op: Op,
    progress: InstallStep,
}

/// The current step of an install.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InstallStep {
    /// The install waits for a local checkpoint to end.
    Waiting,
    /// The snapshot file is being replaced.
    Writing,
    /// The new state is in memory, and the superblock that refers to the snapshot is being written.
    Switched,
}

/// The downloaded artifacts, decoded.
struct Download {
    saved: SavedSnapshot,
    snapshot: Snapshot,
    /// The client table that came as a separate artifact, with the last op whose effects it
    /// contains.
    table: Option<(Op, ClientTable)>,
}

impl MetadataPlane {
    /// Tells the puller that a restarted replica waits for a state transfer. The core was opened in
    /// that stage already.
    pub(super) fn begin_transfer_wait(&mut self, out: &mut Vec<Output>) {
        if self.replica.transfer_stage() == TransferStage::AwaitingTarget {
            self.pull(out, Puller::await_start);
        }
    }

    /// Starts or cancels a transfer, as the consensus core has decided.
    pub(super) fn on_transfer_notice(&mut self, notice: TransferNotice, out: &mut Vec<Output>) {
        match notice {
            TransferNotice::Begin { from } => self.start_transfer(from, out),
            TransferNotice::Abandoned => {
                self.pull(out, Puller::cancel);
            }
        }
    }

    pub(super) fn start_transfer(&mut self, from: ReplicaId, out: &mut Vec<Output>) {
        let mut outputs = Vec::new();
        self.transfer_puller
            .start(from, &mut self.pull_budget, &mut outputs);
        self.process_pull_outputs(outputs, out);
    }

    pub(super) fn tick_transfer(&mut self, out: &mut Vec<Output>) {
        let view = PullView::of(&self.replica.status());
        let mut outputs = Vec::new();
        self.pull_budget.begin_tick();
        self.transfer_puller
            .tick(&view, &mut self.pull_budget, &mut outputs);
        self.process_pull_outputs(outputs, out);
        let mut outputs = Vec::new();
        self.transfer_provider.tick(None, &mut outputs);
        process_provider_outputs(outputs, out);
    }

    /// Handles a peer's offer of its state, or its refusal.
    pub(super) fn on_transfer_target(
        &mut self,
        frame: &Typed<StateTransferTargetHeader>,
        out: &mut Vec<Output>,
    ) {
        let from = frame.header().frame.replica();
        if frame.header().frame.cluster() != self.config.cluster || !self.is_peer(from) {
            return;
        }
        let view = PullView::of(&self.replica.status());
        // Ignore an offer from a later view: its commit point does not show that the uncommitted
        // ops in the local log are the committed ones.
        if frame.header().available() && frame.header().frame.view() > view.view {
            return;
        }
        // Ignore the error: an unexpected frame has no effect, and the puller retries by its
        // timers.
        self.pull(out, |it, outputs| {
            _ = it.on_target(from, frame, &view, outputs)
        });
    }

    pub(super) fn on_state_chunk(
        &mut self,
        frame: &Typed<StateChunkHeader>,
        out: &mut Vec<Output>,
    ) {
        let from = frame.header().frame.replica();
        if frame.header().frame.cluster() != self.config.cluster || !self.is_peer(from) {
            return;
        }
        self.pull(out, |puller, outputs| {
            _ = puller.on_chunk(from, frame, outputs)
        });
    }

    /// Runs `act` on the puller, and processes its outputs.
    fn pull(&mut self, out: &mut Vec<Output>, act: impl FnOnce(&mut Puller, &mut Vec<PullOutput>)) {
        let mut outputs = Vec::new();
        act(&mut self.transfer_puller, &mut outputs);
        self.process_pull_outputs(outputs, out);
    }

    fn process_pull_outputs(&mut self, outputs: Vec<PullOutput>, out: &mut Vec<Output>) {
        for output in outputs {
            if self.spool.apply(&output) {
                continue;
            }
            match output {
                PullOutput::Send { to, message } => out.push(Output::Send { to, message }),
                PullOutput::Stage(stage) => self.replica.set_transfer_stage(stage),
                PullOutput::Fetched(offer) => self.on_fetched(&offer, out),
                // The attempt is over, with or without success.
                PullOutput::Ended {
                    repair_from,
                    outcome,
                } => {
                    self.last_catch_up_error =
                        biplane_state_transfer::trouble(outcome).map(str::to_owned);
                    self.spool.clear();
                    // Repair fetches the ops after the transferred state, starting at once.
                    self.repair_requester.prompt(repair_from);
                }
                // These concern only the downloaded bytes, which the spool keeps in memory.
                PullOutput::Complete { .. }
                | PullOutput::Spool { .. }
                | PullOutput::Discard { .. } => {}
            }
        }
    }

    /// Decodes a complete download, and decides whether it replaces the state, only the client
    /// table, or nothing.
    fn on_fetched(&mut self, offer: &Offer, out: &mut Vec<Output>) {
        let download = match self.decode_download(offer) {
            Ok(download) => download,
            Err(artifact) => return self.reject_download(Some(artifact), out),
        };
        let facts = MetadataInstallFacts {
            commit_min: self.replica.commit_min(),
            commit_op: offer.commit_op,
            snapshot_op: download.saved.op,
            snapshot_checksum: biplane_wire::xxh3(&download.saved.payload),
            table_frontier: download.table.as_ref().map(|(frontier, _)| *frontier),
        };
        match decide_metadata(&facts) {
            Ok(MetadataInstall::KeepLocal) => self.end_install(out),
            Ok(MetadataInstall::TableOnly { .. }) => {
                if let Some((frontier, table)) = download.table {
                    self.state_machine.client_table = table;
                    self.state_machine.client_table_op = frontier;
                }
                self.end_install(out);
            }
            Ok(MetadataInstall::Replace { commit_op, .. }) => {
                let later = &download.snapshot.state;
                // The node halts if the snapshot contradicts what it has committed.
                if !self
                    .halt_on_conflict(conflict::in_snapshot(&self.state_machine.state, later), out)
                {
                    self.begin_install(download, commit_op, out);
                }
            }
            Err(_) => self.reject_download(None, out),
        }
    }

    fn reject_download(&mut self, artifact: Option<u32>, out: &mut Vec<Output>) {
        self.pull(out, |puller, outputs| puller.reject(artifact, outputs));
    }

    /// Decodes the artifacts. The error is the index of the invalid one.
    fn decode_download(&mut self, offer: &Offer) -> Result<Download, u32> {
        let capacity = usize::try_from(self.config.limits.clients_table_max).unwrap_or(usize::MAX);
        let mut snapshot = None;
        let mut table = None;
        for (index, entry) in (0_u32..).zip(&offer.entries) {
            let bytes = self.spool.take(entry).ok_or(index)?;
            match entry.kind {
                artifact_kind::METADATA_SNAPSHOT if snapshot.is_none() => {
                    let decoded = decode_snapshot(&bytes).map_err(|_| index)?;
                    if decoded.op.0 != entry.frontier {
                        return Err(index);
                    }
                    snapshot = Some((SavedSnapshot::new(decoded.op, bytes.into()), decoded));
                }
                artifact_kind::CLIENT_TABLE if table.is_none() => {
                    let decoded = ClientTable::decode(&bytes, capacity).map_err(|_| index)?;
                    table = Some((Op(entry.frontier), decoded));
                }
                _ => return Err(index),
            }
        }
        let (saved, snapshot) = snapshot.ok_or(0_u32)?;
        Ok(Download {
            saved,
            snapshot,
            table,
        })
    }

    fn begin_install(&mut self, download: Download, commit_op: Op, out: &mut Vec<Output>) {
        let capacity = usize::try_from(self.config.limits.clients_table_max).unwrap_or(usize::MAX);
        let (table_frontier, table) = match download.table {
            Some(table) => table,
            None => match sessions::restore(&download.snapshot.table, capacity) {
                Ok(table) => (download.saved.op, table),
                Err(_) => return self.reject_download(None, out),
            },
        };
        self.pull(out, Puller::begin_install);
        let progress = InstallStep::Waiting;
        self.install = Some(Install {
            saved: download.saved,
            snapshot: download.snapshot,
            table,
            client_table_op: table_frontier,
            commit_op,
            progress,
        });
    }

    /// Starts to write the downloaded snapshot once no local checkpoint is running.
    pub(super) fn advance_install(&mut self, out: &mut Vec<Output>) {
        let Some(install) = &mut self.install else {
            return;
        };
        if install.progress == InstallStep::Waiting && !self.storage.is_checkpointing() {
            install.progress = InstallStep::Writing;
            let saved = install.saved.clone();
            // The log's own record at the op of a peer's snapshot may never have committed, so it
            // is `Unverified`.
            self.with_disk(out, |storage, disk| {
                storage.begin_checkpoint(saved, SnapshotOpRecord::Unverified, disk)
            });
        }
    }

    /// Switches to the transferred state, now that its snapshot file is durable.
    pub(super) fn on_snapshot_written(&mut self, op: Op, out: &mut Vec<Output>) {
        let Some(install) = &mut self.install else {
            return;
        };
        if install.progress != InstallStep::Writing || install.saved.op != op {
            return;
        }
        install.progress = InstallStep::Switched;
        self.state_machine.state = std::mem::take(&mut install.snapshot.state);
        self.state_machine.client_table =
            std::mem::replace(&mut install.table, ClientTable::new(2));
        self.state_machine.client_table_op = install.client_table_op;
        // The stale grants must be found anew in the new state.
        self.stale_grants = StaleGrants::of_snapshot(&self.state_machine.state);
        // Users and access tokens may have changed: update the record of when each appeared here,
        // and the counter that makes the host check its sessions again.
        self.credential_ages.on_snapshot_loaded(self.ticks);
        self.user_updates += 1;
        let streams = self.state_machine.state.streams();
        // A new partition gets a number that is never reused, and a view in which its group starts.
        // Both must take account of the partitions in the new state.
        self.state_machine.partition_numbers.note_state(streams);
        let commit_op = install.commit_op;
        let state_machine = &mut self.state_machine;
        let outputs = &mut self.core_outputs;
        // The core drops its log up to the snapshot's op.
        self.replica
            .install_floor(op, None, commit_op, state_machine, outputs);
        self.evicted_through = self.evicted_through.max(op);
        self.emit_topology_change(TopologyChange::Replaced, out);
    }

    /// Completes the install, now that the superblock refers to its snapshot.
    pub(super) fn finish_install(&mut self, op: Op, out: &mut Vec<Output>) {
        let is_done = self.install.as_ref().is_some_and(|install| {
            install.progress == InstallStep::Switched && install.saved.op == op
        });
        if is_done {
            tracing::info!(%op, "metadata state installed");
            self.install = None;
            self.pull(out, Puller::installed);
        }
    }

    /// Ends a transfer that needs no disk write.
    fn end_install(&mut self, out: &mut Vec<Output>) {
        let mut outputs = Vec::new();
        self.transfer_puller.begin_install(&mut outputs);
        self.transfer_puller.installed(&mut outputs);
        self.process_pull_outputs(outputs, out);
    }

    /// Handles a peer's request for the state, or a peer query, which uses the same frame. Every
    /// request is answered, if only by a refusal, because a recovering peer acknowledges nothing
    /// while it waits for the answer.
    pub(super) fn on_transfer_request(
        &mut self,
        frame: &Typed<RequestStateTransferHeader>,
        out: &mut Vec<Output>,
    ) {
        let from = frame.header().frame.replica();
        if frame.header().frame.cluster() != self.config.cluster || !self.is_peer(from) {
            return;
        }
        // The answer to a query reports the links that this node has lost, and whether it is at its
        // first boot.
        let flags = self.liveness.lost(self.ticks) | super::first_boot::answer_flags(&self.replica);
        if let Some(message) = self.replica.answer_query_with(frame.header(), flags) {
            return out.push(Output::Send { to: from, message });
        }
        let status = self.replica.status();
        let gate = Gate::Metadata(MetadataGate {
            view: status.view,
            commit_max: status.commit_max,
            // Unlike client requests, this does not wait until the log found at boot is committed
            // again. The requester may be the only replica that can acknowledge those ops, and the
            // offer contains only committed ones.
            caught_up_primary: self.replica.is_primary() && status.commit_min == status.commit_max,
            has_checkpoint: self.storage.snapshot_on_disk().is_some(),
        });
        let mut outputs = Vec::new();
        if let Some(ticket) =
            self.transfer_provider
                .on_request(from, frame.header(), &gate, &mut outputs)
        {
            match self.offer_spec() {
                Some(spec) => self.transfer_provider.offer(ticket, spec, &mut outputs),
                None => self.transfer_provider.refuse(&ticket, false, &mut outputs),
            }
        }
        process_provider_outputs(outputs, out);
    }

    /// Describes the offer: the snapshot on disk, and the current client table, which is never
    /// older than the snapshot.
    fn offer_spec(&self) -> Option<OfferSpec> {
        let saved = self.storage.snapshot_on_disk()?;
        let status = self.replica.status();
        let checksum = u64::try_from(saved.checksum.0).ok();
        let snapshot = ArtifactSpec {
            kind: artifact_kind::METADATA_SNAPSHOT,
            frontier: saved.op.0,
            source: ArtifactSource::Memory {
                bytes: saved.payload.clone(),
                checksum,
            },
        };
        let table = ArtifactSpec {
            kind: artifact_kind::CLIENT_TABLE,
            frontier: status.commit_min.0,
            source: ArtifactSource::Memory {
                bytes: self.state_machine.client_table.encode().into(),
                checksum: None,
            },
        };
        Some(OfferSpec {
            view: status.view,
            commit_op: status.commit_min,
            commit_max: status.commit_max,
            artifacts: vec![snapshot, table],
        })
    }

    pub(super) fn on_chunk_request(
        &mut self,
        frame: &Typed<RequestStateChunkHeader>,
        out: &mut Vec<Output>,
    ) {
        let from = frame.header().frame.replica();
        if frame.header().frame.cluster() != self.config.cluster || !self.is_peer(from) {
            return;
        }
        let status = self.replica.status();
        let view = ProviderView {
            view: status.view,
            commit_max: status.commit_max,
        };
        let mut outputs = Vec::new();
        self.transfer_provider
            .on_chunk_request(from, frame.header(), view, &mut outputs);
        process_provider_outputs(outputs, out);
    }
}

fn process_provider_outputs(outputs: Vec<ProvideOutput>, out: &mut Vec<Output>) {
    for output in outputs {
        match output {
            ProvideOutput::Send { to, message } => out.push(Output::Send { to, message }),
            // Metadata artifacts are in memory, so the provider never reads from the disk.
            ProvideOutput::Read { .. } => {}
        }
    }
}
