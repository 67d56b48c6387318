//! The replicated state machine of the metadata group: the metadata, the client table, and the
//! allocator of partition numbers.
//!
//! Committed prepares are applied here. The consensus core also calls it, through the `Plane`
//! trait, to ask whether it may accept a prepare or release a queued request.
//!
//! Each new partition gets a unique serial *number* (`consensus_group_id`), which routing does not
//! use. Every replica raises its counter to the numbers in the prepares that it appends, so that a
//! new primary allocates none twice.

use std::collections::BTreeMap;

use biplane_vsr::sessions::{Check, ClientTable, Session};
use biplane_vsr::{Durability, Plane, Promotion, Source};
use biplane_wire::{
    ClientId, DecodeError, FrameBuffer, Message, Op, Operation, PrepareHeader, RequestNumber,
    RoutedRequestHeader, v12,
};

use super::rebalance::REBALANCE_CLIENT;
use crate::io::SessionChange;
use crate::preflight::GroupNumbers;
use crate::reply;
use crate::state::topology::TopologyChange;
use crate::state::{MetadataState, Prepared, decode_prepared};

/// The code with which a queued request is denied. The value is a dummy: when the core returns the
/// request, the plane chooses the real answer.
const ANSWERED_BY_PLANE: u32 = 0;

/// The replicated state, and a copy of the plane's status that the core's callbacks need. The plane
/// refreshes that copy before it runs the core.
pub(crate) struct StateMachine {
    pub(crate) state: MetadataState,
    pub(crate) client_table: ClientTable,
    /// Allocates the numbers and the first view of new partitions.
    pub(crate) partition_numbers: GroupNumbers,
    /// The timestamp of the last op that was applied here, or 0 if it is not known.
    pub(crate) applied_timestamp: u64,
    /// The table already contains the effects of all ops up to this one, because it came by state
    /// transfer and is newer than the snapshot.
    pub(crate) client_table_op: Op,
    /// Whether this replica is a caught-up primary that may append to its log.
    pub(crate) caught_up: bool,
    /// The highest op that fits into the prepare log on disk.
    pub(crate) op_limit: Op,
    /// Whether a full pipeline of prepares fits into the log above its head, and the log is not
    /// waiting for disk space.
    pub(crate) has_log_capacity: bool,
    /// Whether the records that the log had at boot are synced and listed in the witness. Until
    /// then the replica acknowledges nothing.
    pub(crate) is_boot_log_synced: bool,
    /// The number of `Register` ops that a primary has prepared and not applied. They are counted
    /// only while the table is nearly full.
    pub(crate) registers_in_flight: usize,
    /// The number of logins that have found the table full. `None` if the host lets such a login
    /// evict a session instead.
    pub(crate) logins_refused: Option<u64>,
    /// For each of these clients, a request that is known not to be in the log. It counts as new,
    /// although a higher request number has committed.
    pub(crate) requests_not_in_log: BTreeMap<ClientId, RequestNumber>,
}

/// The result of applying a committed prepare.
pub(crate) struct Committed {
    pub(crate) reply: Message,
    /// The result code: 0, or the error with which the op was rejected.
    pub(crate) code: u32,
    /// The changes of partitions that the host must carry out.
    pub(crate) topology: Vec<TopologyChange>,
    /// The session that the op has created or ended, if any.
    pub(crate) session: Option<SessionChange>,
}

impl StateMachine {
    /// Applies a committed prepare and caches its reply.
    pub(crate) fn commit(&mut self, prepare: &Message) -> Result<Committed, DecodeError> {
        let header = prepare.header::<PrepareHeader>();
        let operation = header.operation();
        let access_change = self.state.access_change(header, prepare.body());
        let applied = self.state.apply(&Prepared {
            operation,
            client: header.client(),
            user_id: header.user_id(),
            timestamp: header.timestamp(),
            body: prepare.body(),
        })?;
        if let Some(change) = access_change.filter(|_| applied.rejection.is_none()) {
            self.state.access.apply(change, header.op().0);
        }
        self.applied_timestamp = header.timestamp();
        let reply = reply::committed(header, &applied);
        let in_table = header.op() <= self.client_table_op;
        let client = header.client();
        let session = match operation {
            Operation::Register => {
                if !in_table {
                    self.client_table.commit_register(header, reply.clone());
                }
                let session = header.op().0;
                let user_id = header.user_id();
                Some(SessionChange::Registered {
                    client,
                    session,
                    user_id,
                })
            }
            Operation::Logout => {
                if !in_table {
                    self.client_table.commit_logout(header);
                }
                Some(SessionChange::Ended { client })
            }
            _ => {
                if !in_table && client != ClientId(0) {
                    self.client_table.commit_request(header, &reply);
                }
                None
            }
        };
        Ok(Committed {
            reply,
            code: applied.code(),
            topology: applied.topology,
            session,
        })
    }

    /// Whether a logout still has something to end: the session, or the memberships of a client
    /// whose session a full table has evicted.
    pub(crate) fn has_session(&self, client: ClientId, epoch: u64) -> bool {
        match self.client_table.get(client) {
            Some(session) => session.epoch == epoch,
            None => self.state.memberships_of(client).next().is_some(),
        }
    }

    /// Returns the existing session for a repeated login of protocol 0.12. That login must not
    /// start a new epoch, because the session's other connections use the current one. A session
    /// that has lost its access is not reused.
    pub(crate) fn reusable_session(&self, client: ClientId, user_id: u32) -> Option<&Session> {
        let session = self.client_table.get(client)?;
        let records = &self.state.access;
        let has_access = session.epoch >= records.ended_before(user_id)
            && records
                .login(client, session.epoch)
                .is_none_or(|login| !login.is_revoked);
        (v12::is_key(client) && session.user_id == user_id && has_access).then_some(session)
    }

    /// Classifies a request by the client table: new, a retry, or without a valid session.
    pub(crate) fn check(&self, request: &RoutedRequestHeader) -> Check<'_> {
        let checksum = request.request_checksum();
        let check = self.client_table.check(
            request.client(),
            request.session(),
            request.request(),
            checksum,
        );
        let unlogged = self.requests_not_in_log.get(&request.client());
        match check {
            Check::AlreadyApplied if unlogged == Some(&request.request()) => Check::New,
            check => check,
        }
    }

    /// Records that a request is not in the log, so that `check` treats it as new.
    pub(crate) fn record_not_in_log(&mut self, request: &RoutedRequestHeader) {
        // Drop the entries of ended sessions, which keeps the map bounded.
        self.requests_not_in_log
            .retain(|client, _| self.client_table.get(*client).is_some());
        self.requests_not_in_log
            .insert(request.client(), request.request());
    }

    /// Whether the table would have to evict a session to take `registers` more.
    pub(crate) fn would_evict_after_logins(&self, registers: usize) -> bool {
        self.client_table.len() + registers > self.client_table.capacity()
    }

    /// Whether a login of `client` is refused because it would evict a session.
    pub(crate) fn is_table_full_for(&self, client: ClientId) -> bool {
        self.logins_refused.is_some()
            && self.client_table.get(client).is_none()
            && self.would_evict_after_logins(self.registers_in_flight + 1)
    }

    /// Whether a queued request is still valid. The state may have changed while it waited.
    fn may_prepare(&self, request: &RoutedRequestHeader) -> bool {
        match request.operation() {
            Operation::Register
                if self
                    .reusable_session(request.client(), request.user_id())
                    .is_some() =>
            {
                false
            }
            Operation::Register if self.is_table_full_for(request.client()) => false,
            Operation::Register => self
                .client_table
                .check_register(request.client(), request.user_id())
                .is_ok(),
            Operation::Logout => self.has_session(request.client(), request.session()),
            // The primary proposes these ops itself, so they have no session. The rebalance client
            // is a temporary member that evens out a consumer group.
            Operation::CompleteConsumerGroupRevocation => true,
            _ if [ClientId(0), REBALANCE_CLIENT].contains(&request.client()) => true,
            _ => matches!(self.check(request), Check::New),
        }
    }
}

impl Plane for StateMachine {
    fn durability(&self, _prepare: &PrepareHeader) -> Durability {
        Durability::Disk
    }

    /// The core calls this on the primary for each new prepare, so that a partition can stamp its
    /// batch. Metadata has nothing to stamp.
    fn stamp(&mut self, header: &PrepareHeader, body: &mut [u8]) {
        // Bodies are final before admission, so this only updates the bookkeeping.
        self.partition_numbers.raise_from(header.operation(), body);
        self.requests_not_in_log.remove(&header.client());
        self.registers_in_flight += usize::from(header.operation() == Operation::Register);
    }

    fn accept(&mut self, prepare: &Message, source: Source) -> Result<(), &'static str> {
        let header = prepare.header::<PrepareHeader>();
        if header.op() > self.op_limit {
            return Err("the log is full until a checkpoint is done");
        }
        // Do not acknowledge a new prepare of the primary whose body cannot be applied, or it might
        // commit. A prepare that the cluster has already agreed on is accepted unchecked, because
        // the log would otherwise have a hole for ever.
        if source == Source::Live && decode_prepared(header.operation(), prepare.body()).is_err() {
            tracing::warn!(
                op = header.op().0,
                "refusing a metadata prepare that does not decode"
            );
            return Err("the body does not decode");
        }
        self.partition_numbers
            .raise_from(header.operation(), prepare.body());
        Ok(())
    }

    fn may_acknowledge(&self) -> bool {
        self.is_boot_log_synced
    }

    fn truncated(&mut self, _from: Op, _removed: &[Message]) {
        // The partition numbers of a truncated prepare stay used, since gaps in them are harmless.
    }

    /// Decides whether the request at the front of the core's queue becomes a prepare now.
    fn promote(&mut self, request: &FrameBuffer) -> Promotion {
        let header = request.header::<RoutedRequestHeader>();
        // A request that commits after the eviction of its session may leave no trace in the table,
        // and its retry would be applied again.
        let may_be_evicted = !matches!(header.operation(), Operation::Register | Operation::Logout)
            && self.would_evict_after_logins(self.registers_in_flight);
        if !self.caught_up || !self.has_log_capacity || may_be_evicted {
            return Promotion::Wait;
        }
        if self.may_prepare(header) {
            Promotion::Prepare
        } else {
            Promotion::Deny(ANSWERED_BY_PLANE)
        }
    }
}
