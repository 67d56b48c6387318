//! Queues a client's request on the metadata primary until the conflicting ops in flight are
//! applied.
//!
//! Permissions refer to users, streams and topics by id, and ids are reused. Also, some checks run
//! only at admission. Both need a state that no op in flight is about to change:
//!
//! - Every request waits for an update or deletion of a user, and is then checked again.
//! - The creation of a stream or topic waits for a deletion and for new permissions, and until no
//!   stale grant (a permission for a deleted stream or topic, or for the id that it takes) is left.
//! - A change of a user or of permissions waits for another, and until no stale grant is left.
//! - A request whose preconditions (`Expected`) name the `created_at` of its target waits for every
//!   update or deletion, and is then checked.
//! - So does a change of the partition count, which a topic's options may forbid
//!   (`fixed_partitions`). It also waits for a new topic or new permissions, and so does an update
//!   of a topic's durability (`conversions`).
//! - A request that expects certain partitions also waits for every resize and purge.
//! - A request that ends a user's access waits until the primary has deleted that user's tokens.
//!
//! Requests keep their order, so none starves.
//!
//! This queue comes before the consensus core's own, in which admitted requests wait for the
//! pipeline.

use std::collections::VecDeque;

use biplane_vsr::mutated;
use biplane_wire::request::MetadataBody;
use biplane_wire::v12::status::{HISTORY_UNAVAILABLE, PARTITION_RESIZE_DISABLED};
use biplane_wire::{
    ClientId, ErrorCode, EvictionReason, FrameBuffer, Op, Operation, PrepareHeader, RequestNumber,
    RoutedRequestHeader, v12,
};

use super::MetadataPlane;
use super::preconditions::Expected;
use super::stale_grants::{self, Grant};
use super::{access, conversions, fixed_partitions, preconditions};
use crate::io::Output;
use crate::state::permissions::Action;
use crate::state::users::{User, UserStatus};

/// The most requests that may wait. Further ones are refused with `TransientNotAccepted`.
const QUEUED_MAX: usize = 256;

/// The waiting requests, oldest first.
pub(super) type RequestQueue = VecDeque<Submission>;

/// A client's request, with the host's token and the request's preconditions.
#[derive(Debug)]
pub(super) struct Submission {
    pub(super) token: u64,
    pub(super) request: FrameBuffer,
    pub(super) expected: Expected,
}

impl Submission {
    /// Returns the request's header.
    fn header(&self) -> &RoutedRequestHeader {
        self.request.header()
    }
}

/// Whether the operation may change what a user is allowed to do.
pub(super) fn changes_permissions(operation: Operation) -> bool {
    use Operation::{DeleteUser, UpdatePermissions, UpdateUser};
    matches!(operation, UpdateUser | DeleteUser | UpdatePermissions)
}

impl MetadataPlane {
    /// Whether an operation that matches the predicate is *in flight*: queued in the core, or in
    /// the log and not applied.
    pub(super) fn is_in_flight(&self, predicate: impl Fn(Operation) -> bool) -> bool {
        let open = self.replica.commit_min().0 + 1..=self.replica.op_head().0;
        let logged = open.filter_map(|op| self.replica.log().get(Op(op)));
        let logged = logged.map(|it| it.header::<PrepareHeader>().operation());
        logged.chain(self.waiters.operations()).any(predicate)
    }

    /// Whether a proposal would enter the log at once. `is_in_flight` does not see the plane's own
    /// proposals in the core's queue.
    pub(super) fn prepares_at_once(&self) -> bool {
        let in_flight = self.replica.op_head().0 - self.replica.commit_min().0;
        self.replica.status().requests_queued == 0
            && in_flight < self.config.limits.prepare_queue_depth.into()
    }

    /// Whether the primary may remove grants. It does not while an Apache Iggy peer is connected,
    /// which might not apply an `UpdatePermissions` that no client made.
    fn may_remove_grants(&self) -> bool {
        !self.liveness.has_older_peer() && !mutated!(PermissionsOutliveIds)
    }

    /// Whether there are stale grants that the primary may remove now.
    fn can_remove_stale_grants(&self) -> bool {
        !self.stale_grants.is_empty() && self.may_remove_grants()
    }

    /// Returns the grants that must be removed before this request takes the next id.
    fn inherited_grants(&self, submission: &Submission) -> Vec<Grant> {
        if !self.may_remove_grants() {
            return Vec::new();
        }
        let operation = submission.header().operation();
        stale_grants::inherited(self.state(), operation, submission.request.body())
    }

    /// Whether a creation may take an id that a grant names. Its id is unknown while an op in
    /// flight takes one, or gives the name of its stream to another.
    fn may_inherit_grants(&self, submission: &Submission) -> bool {
        use Operation::{CreateStream, CreateTopic, CreateTopicWithAssignments, UpdateStream};
        let moves_ids = |it| {
            matches!(
                it,
                CreateStream | CreateTopic | CreateTopicWithAssignments | UpdateStream
            )
        };
        if self.is_in_flight(moves_ids) {
            self.may_remove_grants() && !stale_grants::dangling(self.state()).is_empty()
        } else {
            !self.inherited_grants(submission).is_empty()
        }
    }

    /// Applies the rules of the module comment to one request.
    fn must_wait(&self, submission: &Submission) -> bool {
        use Operation as O;
        let operation = submission.header().operation();
        let creates = matches!(operation, O::CreateStream | O::CreateTopic);
        let is_ahead = |other| match other {
            O::UpdateUser | O::DeleteUser => true,
            O::DeleteStream | O::DeleteTopic | O::CreateUser => creates,
            O::UpdatePermissions => creates || changes_permissions(operation),
            _ => false,
        };
        (creates || changes_permissions(operation)) && self.can_remove_stale_grants()
            || self.is_in_flight(is_ahead)
            || creates && self.may_inherit_grants(submission)
            || submission.expected.created_at.is_some()
                && self.is_in_flight(preconditions::may_rebind_names)
            || (fixed_partitions::resizes(operation)
                || conversions::sets_durability(operation, submission.request.body()))
                && self.is_in_flight(fixed_partitions::depends_on)
            || submission.expected.expects_partitions()
                && self.is_in_flight(|other| {
                    fixed_partitions::depends_on(other) || preconditions::changes_partitions(other)
                })
            || self.user_to_clear(submission).is_some_and(|user_id| {
                self.state_machine.state.users().token_count(user_id) > 0
                    || self.is_in_flight(access::changes_tokens)
            })
    }

    /// Returns the user whose tokens must be deleted before the request is prepared. Returns `None`
    /// for a request that will be refused, since it must then delete nothing.
    fn user_to_clear(&self, submission: &Submission) -> Option<u32> {
        let header = submission.header();
        let user = self.user_losing_access(header.operation(), submission.request.body())?;
        let caller = self
            .state_machine
            .client_table
            .get(header.client())?
            .user_id;
        let is_meant = submission
            .expected
            .created_at
            .is_none_or(|it| it == user.created_at);
        let is_allowed = self
            .state_machine
            .state
            .is_allowed(caller, Action::ManageUsers)
            && !self.has_lost_access(caller, header.client(), header.session());
        (is_meant && is_allowed).then_some(user.id)
    }

    /// Prepares a new request on a caught-up primary, or queues it if it or an earlier request must
    /// wait.
    pub(super) fn prepare_or_queue(&mut self, submission: Submission, out: &mut Vec<Output>) {
        if self.queued_requests.is_empty() && !self.must_wait(&submission) {
            self.check_and_prepare(&submission, out);
        } else if self.queued_requests.len() < QUEUED_MAX {
            self.queued_requests.push_back(submission);
        } else {
            self.refuse(
                submission.token,
                submission.header(),
                ErrorCode::TransientNotAccepted,
                out,
            );
        }
    }

    /// Proposes the next removal of stale grants, and prepares the requests that need not wait any
    /// longer.
    pub(super) fn advance_request_queue(&mut self, out: &mut Vec<Output>) {
        if self.queued_requests.is_empty() && self.stale_grants.is_empty() {
            return;
        }
        let can_commit = self.replica.is_primary() && !self.is_cut_off();
        // While a request waited, its user may have been deleted or deactivated, or this replica
        // may have stopped leading.
        for submission in std::mem::take(&mut self.queued_requests) {
            let token = submission.token;
            let header = submission.header();
            let session = self.state_machine.client_table.get(header.client());
            let user =
                session.and_then(|it| self.state_machine.state.users().by_id().get(&it.user_id));
            if !can_commit {
                self.refuse(token, header, ErrorCode::TransientNotAccepted, out);
            } else if user.is_none_or(|it| it.status != UserStatus::Active) {
                let reason = EvictionReason::NoSession;
                out.push(Output::Evicted { token, reason });
            } else {
                self.queued_requests.push_back(submission);
            }
        }
        if !self.replica.is_caught_up_primary() {
            return;
        }
        if let Some(first) = self.queued_requests.front() {
            self.stale_grants.mark(self.inherited_grants(first));
        }
        self.remove_stale_grants();
        while self
            .queued_requests
            .front()
            .is_some_and(|first| !self.must_wait(first))
            && let Some(submission) = self.queued_requests.pop_front()
        {
            // The previous request may have filled the log, so update the state machine's copy of
            // its capacity. This request may have become a duplicate while it waited, and is then
            // answered from the client table.
            self.refresh_machine_status();
            if !self.answer_from_table(submission.token, submission.header(), out) {
                self.check_and_prepare(&submission, out);
            }
        }
        let first = self.queued_requests.front();
        if let Some(user_id) = first.and_then(|first| self.user_to_clear(first))
            && !self.is_in_flight(changes_permissions)
        {
            self.delete_next_token(user_id);
        }
    }

    /// Proposes the removal of one user's stale grants, or warns once if they cannot be removed.
    fn remove_stale_grants(&mut self) {
        if !self.can_remove_stale_grants() {
            if !std::mem::replace(&mut self.stale_grants.is_warned, true) {
                for Grant {
                    user,
                    stream,
                    topic,
                } in self.stale_grants.iter()
                {
                    tracing::warn!(
                        user,
                        stream,
                        topic,
                        "a permission names a deleted stream or topic, and holds for the next \
                         one with that id; it is not removed while an older node is connected"
                    );
                }
            }
            return;
        }
        // Wait for ops that may make a grant valid again. For example, an earlier primary may have
        // admitted the creation that the grant was meant for.
        let may_revalidate_grants = |operation| {
            use Operation::{CreateStream, CreateTopicWithAssignments};
            changes_permissions(operation)
                || matches!(operation, CreateStream | CreateTopicWithAssignments)
        };
        if !self.state_machine.has_log_capacity || self.is_in_flight(may_revalidate_grants) {
            return;
        }
        let operation = Operation::UpdatePermissions;
        let request = RequestNumber(0);
        // Client id 0 marks an op that the primary proposes itself.
        if self.prepares_at_once()
            && let Some((grants, body)) = self.stale_grants.next_removal(&self.state_machine.state)
            && self.propose(operation, ClientId(0), 0, request, &body)
        {
            for Grant {
                user,
                stream,
                topic,
            } in grants
            {
                tracing::info!(
                    user,
                    stream,
                    topic,
                    "removing a permission for a stream or topic that does not exist"
                );
            }
        }
    }

    /// Runs the checks that only the primary makes at admission, and prepares the request if it
    /// passes them.
    fn check_and_prepare(&mut self, submission: &Submission, out: &mut Vec<Output>) {
        let Submission {
            token,
            ref request,
            expected,
        } = *submission;
        let header = *submission.header();
        let session = self.state_machine.client_table.get(header.client());
        // The logout of such a session may not have committed yet.
        if session.is_some_and(|it| self.has_lost_access(it.user_id, it.client, it.epoch)) {
            let reason = EvictionReason::NoSession;
            return out.push(Output::Evicted { token, reason });
        }
        // This is "not found" if the target is not the incarnation that the request expects.
        let replaced = expected.created_at.and_then(|created_at| {
            preconditions::check(
                &self.state_machine.state,
                header.operation(),
                request.body(),
                created_at,
            )
            .err()
        });
        let is_fixed = session.is_some_and(|session| {
            fixed_partitions::is_forbidden(&self.state_machine.state, session.user_id, request)
        });
        let is_outdated = session.is_some_and(|session| {
            expected.is_outdated(&self.state_machine.state, session.user_id, request.body())
        });
        // Clients of protocol 0.11 expect a grant for a missing id to be accepted.
        let missing = session.filter(|it| v12::is_key(it.client)).and_then(|it| {
            let (state, operation) = (self.state(), header.operation());
            state.missing_grant_target(it.user_id, operation, request.body())
        });
        let commit = self.commit_min();
        let refusal = |status| fixed_partitions::refusal(status, token, &header, commit);
        let error = replaced.or_else(|| self.last_manager_error(&header, request.body()));
        match error.or(missing) {
            Some(code) => self.refuse(token, &header, code, out),
            None if is_fixed => out.push(refusal(PARTITION_RESIZE_DISABLED)),
            // Protocol 0.12 uses this status for a topic whose partitions are not as expected.
            None if is_outdated => out.push(refusal(HISTORY_UNAVAILABLE)),
            None => self.prepare(token, header, request, out),
        }
    }

    /// Returns the error for a request that would leave no *manager*: an active user who may manage
    /// users.
    fn last_manager_error(&self, header: &RoutedRequestHeader, body: &[u8]) -> Option<ErrorCode> {
        let state = &self.state_machine.state;
        let manages = |user: &&User| {
            user.status == UserStatus::Active && state.is_allowed(user.id, Action::ManageUsers)
        };
        let operation = Some(header.operation()).filter(|it| changes_permissions(*it))?;
        let (target, code) = match MetadataBody::decode(operation, body).ok()? {
            MetadataBody::UpdateUser(it) if it.status == Some(UserStatus::Inactive.as_u8()) => {
                (it.user, ErrorCode::CannotChangePermissions)
            }
            MetadataBody::DeleteUser(it) => (it.user, ErrorCode::CannotDeleteUser),
            MetadataBody::UpdatePermissions(it)
                if !it
                    .permissions
                    .0
                    .is_some_and(|it| it.to_permissions().global.manage_users) =>
            {
                (it.user, ErrorCode::CannotChangePermissions)
            }
            _ => return None,
        };
        // Refuse only what would succeed. The state machine itself refuses to delete root or to
        // change its permissions, and it refuses every requesting user but the last manager.
        let target = state.users().user(&target)?.id;
        let is_possible =
            target != crate::state::users::ROOT_USER_ID || operation == Operation::UpdateUser;
        let caller = self
            .state_machine
            .client_table
            .get(header.client())?
            .user_id;
        let managers = state.users().by_id().values().filter(manages);
        let is_last = managers.map(|it| it.id).eq([target]);
        (is_possible && caller == target && is_last).then_some(code)
    }
}
