//! An orderly stop: hand over the groups, let clients and peers go, write and sync everything.

use std::sync::atomic::Ordering;

use biplane_partition_plane as partition;
use biplane_vsr::Unready;
use tracing::{info, warn};

use super::Node;
use crate::{markers, notify, runtime};

impl Node {
    /// Stops within `sharding.shutdown_drain_timeout`, of which the handover gets half at most.
    pub(super) async fn stop(&mut self) {
        info!("stopping");
        notify::stopping();
        let budget = u64::from(self.config.sharding.shutdown_drain_timeout.ticks());
        let began = self.tick;
        self.hand_over(began + budget / 2).await;
        // Peers and clients go first: they would wait for a node that only writes to its disk.
        self.disconnect().await;
        let is_flushed = self.flush_all(began + budget).await;
        let is_clean = is_flushed && self.has_handled_last_stop();
        self.close_disk();
        if !is_flushed {
            warn!("not all messages were written and synced within the shutdown timeout");
        }
        if is_clean && let Err(error) = markers::write(&self.folder, markers::CLEAN_STOP, "") {
            warn!(%error, "the next start will take this stop for a crash");
        }
        info!(folder = %self.folder.path().display(), "stopped");
    }

    /// Ends a node that cannot go on.
    pub(super) async fn abort(&mut self) {
        self.disconnect().await;
        self.close_disk();
        info!(folder = %self.folder.path().display(), "stopped");
    }

    /// Serves everything as usual, while the planes refuse new work and give up their groups.
    async fn hand_over(&mut self, deadline: u64) {
        self.stopping = true;
        self.listener.closing.store(true, Ordering::Relaxed);
        self.metadata.begin_stop(&mut self.metadata_out);
        self.partitions.begin_stop(&mut self.partition_out);
        self.flush();
        self.commit_gathered();
        self.check_health();
        while !(self.metadata.is_handed_over() && self.partitions.is_handed_over()) {
            if self.tick >= deadline || self.halted.is_some() {
                warn!("the handover is incomplete; the peers will elect after their timeout");
                return;
            }
            self.turn().await;
        }
    }

    async fn disconnect(&mut self) {
        self.listener.closing.store(true, Ordering::Relaxed);
        // Connections that the loop has not heard of yet end with their events.
        self.inbox.clients.close();
        while self.inbox.clients.try_recv().is_ok() {}
        self.clients.close_all();
        if let Some(http) = self.http.take() {
            http.shut_down();
        }
        let refused = self.listener.refused.total();
        info!(refused, "client frames that were no requests");
        if let Some(mesh) = self.mesh.take() {
            // A link whose reader waits for capacity in the inbox would never end.
            self.inbox.peers_first.close();
            self.inbox.peers.close();
            mesh.shut_down().await;
            let counters = mesh.totals();
            info!(?counters, "the mesh is closed");
        }
    }

    /// True when every committed message is written and synced by `deadline`.
    async fn flush_all(&mut self, deadline: u64) -> bool {
        self.space.guard().waive();
        self.step_partitions(partition::Input::FlushAll);
        self.flush();
        self.commit_gathered();
        while !self.partitions.is_flushed() && self.tick < deadline && self.halted.is_none() {
            self.wait().await;
            while let Ok(completion) = self.inbox.disk.try_recv() {
                self.on_disk(completion);
            }
            self.serve_ticks();
            self.commit_gathered();
            runtime::yield_now().await;
        }
        self.partitions.is_flushed() && self.halted.is_none()
    }

    /// False when this run followed a crash and did not get to open every partition: the next
    /// start must still treat them as crashed.
    fn has_handled_last_stop(&self) -> bool {
        let mut unready = self.partitions.unready();
        self.stopped_cleanly
            || (self.metadata.is_topology_settled()
                && !unready.any(|(_, why)| why == Unready::Opening))
    }

    fn close_disk(&mut self) {
        self.note_losses();
        self.losses.end_period();
        self.space.shut_down();
        if let Some(disk) = self.disk.take() {
            disk.shut_down();
        }
    }
}
