//! What must hold of the agreement between any two steps.

use biplane_metadata_plane::MetadataPlane;

use super::Agreement;

impl Agreement {
    pub(in crate::core) fn check_invariants(&self, metadata: &MetadataPlane) {
        self.root_reset.check_invariants();
        for peer in self.peers.iter() {
            let is_barred = self.barred.contains(peer.id);
            let is_blocked = self.blocked.contains(peer.id);
            assert_eq!(
                self.admitted.contains(peer.id),
                peer.is_linked() && !is_barred,
                "the planes see the linked peers that are not barred"
            );
            assert!(is_barred || !is_blocked, "a shunned peer is not heard");
            if peer.is_foreign() {
                assert!(is_blocked, "a stranger is shunned");
                assert!(peer.report.is_none(), "a stranger's report is set aside");
            }
        }
        assert!(
            self.is_stalled() || !self.is_silent(),
            "only a stalled node falls silent"
        );
        assert!(
            self.condition.view_floor <= self.view_floor.stored().0,
            "a reported view floor is durable"
        );
        self.history
            .check_invariants(self.features.record(), metadata);
        self.features.check_invariants();
        self.keys.check_invariants(self.peers.settings());
        self.freezing.check_invariants();
        self.disk_health.check_invariants();
    }
}
