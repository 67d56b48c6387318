//! Checks the invariants of all parts that serve clients, which the simulator does between two
//! steps of the core.

use biplane_metadata_plane::MetadataPlane;

use super::Clients;
use crate::clients::pending::Pending;
use crate::clients::session::Sessions;
use crate::invariants::Leak;

impl Clients {
    pub(crate) fn check_invariants(
        &self,
        sessions: &Sessions,
        pending: &Pending,
        metadata: &MetadataPlane,
        now: u64,
    ) {
        self.logins.check_invariants(pending, now);
        self.sends.check_invariants(metadata);
        self.reads.check_invariants(sessions, pending, now);
        self.workers
            .check_invariants(&self.groups.leases, pending, now);
        self.frozen.check_invariants(sessions, now);
        self.groups.check_invariants(pending, metadata);
        self.eviction.check_invariants(metadata.logins_refused());
        self.route_views
            .check_invariants(metadata.applied_timestamp());
        let kept = self
            .logins
            .kept_requests()
            .chain(self.reads.kept_requests())
            .chain(self.workers.kept_requests());
        sessions.check_invariants(kept.chain(self.frozen.kept_requests()), pending);
    }

    /// Names something that is still kept for clients, which is a leak once all are gone.
    pub(crate) fn find_leak(&self) -> Leak {
        let requests = self.logins.find_leak().or(self.reads.find_leak());
        requests
            .or(self.workers.find_leak())
            .or(self.frozen.find_leak())
            .or(self.groups.find_leak())
    }
}
