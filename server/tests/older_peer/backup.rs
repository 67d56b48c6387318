//! One group at a backup that keeps to what the specification says of Apache Iggy. It holds only
//! headers, leads only an idle partition, and stops once it asks for the state.

use std::collections::BTreeMap;

use biplane_wire::{
    ClusterId, Command, CommitHeader, DoViewChangeHeader, GroupId, Message, Op, Operation,
    PrepareHeader, PrepareOkHeader, ReplicaFrame, ReplicaId, RequestPreparesHeader,
    StartViewChangeHeader, StartViewHeader, StateTransferTargetHeader, SuffixBuilder, View,
};

#[derive(Clone, Copy)]
pub(super) struct Seat {
    pub(super) cluster: ClusterId,
    pub(super) replica: ReplicaId,
    pub(super) replica_count: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Normal,
    ViewChange,
    WantsState,
    /// It leads, and has committed nothing since a restart.
    IdlePrimary,
}

#[derive(Clone, Copy)]
struct Repair {
    to: u64,
    /// The op of a `RangeEvicted`.
    retained_from: Option<u64>,
}

pub(super) struct Backup {
    seat: Seat,
    group: GroupId,
    pub(super) status: Status,
    view: View,
    log_view: View,
    journal: BTreeMap<u64, PrepareHeader>,
    head: u64,
    pub(super) commit_min: u64,
    commit_max: u64,
    repair: Option<Repair>,
    heartbeats: u64,
    /// The senders of prepares that came before the `StartView` of their view.
    pub(super) early: Vec<ReplicaId>,
    pub(super) out: Vec<(ReplicaId, Message)>,
}

macro_rules! stamped {
    ($backup:expr, $header:expr) => {{
        let mut header = $header;
        header.frame.set_cluster($backup.seat.cluster);
        header.frame.set_replica($backup.seat.replica);
        header.frame.set_view($backup.view);
        header.set_group($backup.group);
        header
    }};
}

impl Backup {
    pub(super) fn new(seat: Seat, group: GroupId) -> Self {
        Self {
            seat,
            group,
            status: Status::Normal,
            view: View(0),
            log_view: View(0),
            journal: BTreeMap::new(),
            head: 0,
            commit_min: 0,
            commit_max: 0,
            repair: None,
            heartbeats: 0,
            early: Vec::new(),
            out: Vec::new(),
        }
    }

    pub(super) fn on_frame(&mut self, from: ReplicaId, frame: &ReplicaFrame) {
        let view = frame.message().generic().frame.view();
        // In place of a probe.
        let is_new = self.head == 0 && self.status != Status::IdlePrimary;
        if is_new && matches!(frame, ReplicaFrame::Commit(_)) {
            self.view = view;
            self.log_view = view;
        }
        let is_current = self.status == Status::Normal && view == self.view;
        match frame {
            ReplicaFrame::RequestStateTransfer(request) => {
                self.refuse(from, request.header().nonce())
            }
            ReplicaFrame::RequestStartView(probe) if self.status == Status::IdlePrimary => {
                let mut start = stamped!(self, StartViewHeader::new(Command::StartView));
                start.set_incarnation(probe.header().incarnation());
                self.out.push((from, Message::sealed(start, &[])));
            }
            _ if matches!(self.status, Status::WantsState | Status::IdlePrimary) => {}
            ReplicaFrame::Prepare(prepare) if is_current => self.on_prepare(prepare.header()),
            ReplicaFrame::Prepare(_) if view > self.log_view => self.early.push(from),
            ReplicaFrame::Commit(commit) if is_current => self.commit(commit.header().commit()),
            ReplicaFrame::StartViewChange(_) if view > self.log_view && view >= self.view => {
                self.vote(view)
            }
            ReplicaFrame::StartView(start) if view > self.log_view && view >= self.view => {
                self.adopt(start.header())
            }
            ReplicaFrame::RepairPrepare(prepare) => self.on_repaired(prepare.message()),
            ReplicaFrame::RangeEvicted(notice) => {
                if let Some(repair) = &mut self.repair {
                    repair.retained_from = Some(notice.header().op().0);
                }
            }
            ReplicaFrame::RepairDone(_) => self.on_repair_done(),
            _ => {}
        }
    }

    /// Becomes the primary of a later view with an empty log, as after a restart of all nodes.
    pub(super) fn lead_idly(&mut self) {
        let count = u32::from(self.seat.replica_count);
        self.view = View((self.view.0 / count + 2) * count - 1);
        self.status = Status::IdlePrimary;
        let start = stamped!(self, StartViewHeader::new(Command::StartView));
        self.broadcast(&Message::sealed(start, &[]));
    }

    pub(super) fn send_heartbeat(&mut self) {
        if self.status == Status::IdlePrimary {
            self.heartbeats += 1;
            let mut header = stamped!(self, CommitHeader::new(Command::Commit));
            header.set_timestamp_monotonic(self.heartbeats);
            self.broadcast(&Message::sealed(header, &[]));
        }
    }

    fn broadcast(&mut self, message: &Message) {
        let peers = (0..self.seat.replica.0).map(ReplicaId);
        self.out.extend(peers.map(|peer| (peer, message.clone())));
    }

    /// Every request begins above the applied op, whatever has come since the last one.
    pub(super) fn ask_for_gap(&mut self) {
        self.repair.take_if(|repair| repair.to <= self.commit_min);
        if self.status != Status::Normal || self.commit_min >= self.commit_max {
            return;
        }
        let repair = *self.repair.get_or_insert(Repair {
            to: self.commit_max,
            retained_from: None,
        });
        let mut header = stamped!(self, RequestPreparesHeader::new(Command::RequestPrepares));
        header.set_nonce(repair.to.into());
        header.set_from_op(Op(self.commit_min + 1));
        header.set_to_op(Op(repair.to));
        self.tell_primary(Message::sealed(header, &[]));
    }

    /// Only the op above the head is new. One that an adopted log has named is out of order.
    fn on_prepare(&mut self, header: &PrepareHeader) {
        let op = header.op().0;
        if op == self.head + 1 {
            self.journal.insert(op, *header);
            self.head = op;
        }
        self.commit(header.commit());
        if op > self.commit_min {
            self.acknowledge(op);
        }
    }

    fn acknowledge(&mut self, op: u64) {
        if let Some(prepare) = self.journal.get(&op) {
            let mut header = stamped!(self, PrepareOkHeader::acknowledging(prepare));
            header.set_commit(Op(self.commit_max));
            self.tell_primary(Message::sealed(header, &[]));
        }
    }

    fn commit(&mut self, op: Op) {
        self.commit_max = self.commit_max.max(op.0);
        while self.commit_min < self.commit_max && self.journal.contains_key(&(self.commit_min + 1))
        {
            self.commit_min += 1;
        }
        self.head = self.head.max(self.commit_min);
    }

    fn vote(&mut self, view: View) {
        self.view = view;
        self.status = Status::ViewChange;
        let commit = self.commit_max.min(self.head);
        let mut suffix = SuffixBuilder::new(Op(self.head));
        for op in (commit.max(1)..=self.head).rev() {
            let held = self.journal.get(&op);
            suffix.push(held, held.is_none() && op > commit, held.is_some());
        }
        let doubt = stamped!(self, StartViewChangeHeader::new(Command::StartViewChange));
        let mut vote = stamped!(self, DoViewChangeHeader::new(Command::DoViewChange));
        vote.set_log_view(self.log_view);
        vote.set_commit(Op(commit));
        for peer in (0..self.seat.replica.0).map(ReplicaId) {
            self.out.push((peer, Message::sealed(doubt, &[])));
            self.out.push((peer, suffix.do_view_change(vote)));
        }
    }

    fn adopt(&mut self, start: &StartViewHeader) {
        self.view = start.frame.view();
        self.log_view = self.view;
        self.status = Status::Normal;
        self.head = start.op().0;
        self.journal.retain(|op, _| *op <= start.op().0);
        self.commit(start.commit());
        (start.commit().0 + 1..=self.head).for_each(|op| self.acknowledge(op));
    }

    fn on_repaired(&mut self, message: &Message) {
        let header = *message
            .clone()
            .repair_to_prepare()
            .header::<PrepareHeader>();
        if self.repair.is_some_and(|repair| header.op().0 <= repair.to) {
            self.journal.entry(header.op().0).or_insert(header);
        }
    }

    /// Chapter 04 section 2.11, for segments that do not connect. Only a batch shows that.
    fn on_repair_done(&mut self) {
        self.commit(Op::ZERO);
        if let Some(Repair {
            to,
            retained_from: Some(from),
        }) = self.repair
            && (from..=to).all(|op| self.journal.contains_key(&op))
        {
            let is_batch = |op| self.journal[&op].operation() == Operation::SendMessages;
            if from > to || (from..=to).any(is_batch) {
                self.status = Status::WantsState;
            } else {
                self.commit_min = to;
            }
        }
    }

    /// It knows no queries, so the nonce comes back as it is.
    fn refuse(&mut self, to: ReplicaId, nonce: u128) {
        let mut header = stamped!(
            self,
            StateTransferTargetHeader::new(Command::StateTransferTarget)
        );
        header.set_nonce(nonce);
        header.set_commit_max(Op(self.commit_max));
        header.set_refusal(true);
        self.out.push((to, Message::sealed(header, &[])));
    }

    fn tell_primary(&mut self, message: Message) {
        self.out
            .push((self.view.primary(self.seat.replica_count), message));
    }
}
