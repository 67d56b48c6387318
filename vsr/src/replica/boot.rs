//! Opens a replica from the state recovered from disk, and decides which journal entries it can
//! trust (chapter 03 section 9.3).
//!
//! The journal may have holes, because prepares are written as they arrive and not in order. It may
//! have *strays*: prepares written for a view that was never recorded as the log view. Their view
//! is above the recorded one. Below the commit point it may have entries left over from older
//! views. There the hash chain shows which prepares were committed. An entry that was not verified
//! when it was written has the reserved view `VIEW_UNVERIFIED`.

use biplane_wire::{Message, Op, View};

use super::{Controls, Heartbeat, Replica};
use crate::config::{Boot, Config, LogEntry, OpenError, Start};
use crate::constants::VIEW_UNVERIFIED;
use crate::log::{Log, PrepareEntry, Storage, Trust, has_parent};
use crate::mutation::mutated;
use crate::parts::acknowledged::Acknowledged;
use crate::parts::adoption::Adoption;
use crate::parts::commit::{Applied, CommitPoint};
use crate::parts::peers::Peers;
use crate::parts::superblock::{Superblock, SuperblockRecord};
use crate::parts::views::Views;
use crate::prng::Prng;
use crate::quorum::Quorums;
use crate::role::Role;
use crate::role::primary::Primary;
use crate::role::probe::Probe;
use crate::status::{IgnoredCounts, TransferStage};
use crate::timeout::{TimerName, TimerSet};

/// The largest distance between two ops of one journal: far above what any journal retains, and far
/// below what would exhaust memory.
const LOG_SPAN_MAX: u64 = 1 << 24;

impl Replica {
    /// Opens a replica from its recovered state. Its first outputs come with its first step.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is out of bounds, or if the log contradicts itself.
    pub fn open(config: Config, boot: Boot) -> Result<Self, OpenError> {
        config.validate()?;
        if boot.log_view > boot.view {
            return Err(OpenError::LogViewAboveView {
                view: boot.view,
                log_view: boot.log_view,
            });
        }
        let single = config.replica_count == 1;
        if boot.start == Start::Single && !single {
            return Err(OpenError::NotSingle {
                count: config.replica_count,
            });
        }
        let log = load(&config, &boot)?;
        let mut replica = Self::with_log(config, &boot, log);
        if single {
            replica.open_single()?;
            return Ok(replica);
        }
        replica.restore_log();
        match boot.start {
            Start::Fresh { view } => {
                replica.views.raise(view);
                replica.start_normal();
            }
            Start::Used {
                await_transfer,
                view_floor,
            } => {
                replica.open_after_restart(await_transfer, view_floor);
                replica.replace_unverified_views();
            }
            Start::Single => unreachable!("a cluster of one was handled"),
        }
        Ok(replica)
    }

    /// Creates a replica in status Recovering, whose log is not verified yet.
    fn with_log(config: Config, boot: &Boot, log: Log) -> Self {
        // A damaged entry at the top may have been acknowledged, so it counts for the head.
        let op_head = log.highest_entry().unwrap_or_default().max(boot.commit_min);
        let last_timestamp = log
            .iter()
            .map(|message| message.header::<biplane_wire::PrepareHeader>().timestamp())
            .fold(boot.last_timestamp, u64::max);
        Self {
            quorums: quorums(config.replica_count),
            role: Role::Recovering {
                probe: Probe::new(&config, boot.view),
                amnesia: None,
            },
            views: Views::new(boot),
            superblock: Superblock::new(SuperblockRecord {
                view: boot.view,
                log_view: boot.log_view,
                // The stored commit point may be lower than `boot.commit_max`, so none is assumed.
                commit: Op::ZERO,
            }),
            log,
            op_head,
            last_timestamp,
            adoption: Adoption::default(),
            commit: CommitPoint::new(boot),
            acknowledged: Acknowledged::default(),
            recovered_head: Op::ZERO,
            in_memory: None,
            peers: Peers::new(&config),
            heartbeat: Heartbeat::default(),
            controls: Controls::default(),
            transfer_stage: TransferStage::Idle,
            timers: TimerSet::new(config.timers.intervals()),
            prng: Prng::new(config.seed),
            halted: None,
            ignored: IgnoredCounts::new(),
            config,
        }
    }

    /// Separates strays from the log of the recorded log view, finds the head and commit point of
    /// that log, and verifies its entries.
    fn restore_log(&mut self) {
        if self.commit_min() == Op::ZERO {
            self.commit.install(Applied::NOTHING);
        }
        self.op_head = self.commit_max();
        let top = self.log.highest_entry().unwrap_or_default();
        let mut op = self.first_to_verify();
        while op <= top {
            let log_view = self.views.log_view();
            if let Some(stored) = self.log.entry_mut(op) {
                let view = stored.header().frame.view();
                let commit = stored.header().commit();
                if view == VIEW_UNVERIFIED {
                    stored.trust = Trust::Suspect;
                    self.op_head = self.op_head.max(op);
                } else if view > log_view {
                    stored.trust = Trust::Stray;
                } else {
                    self.op_head = self.op_head.max(op);
                    self.commit.raise(commit);
                }
            } else if self.log.is_damaged(op) {
                // The entry may have been acknowledged, so it counts for the head.
                self.op_head = self.op_head.max(op);
            }
            op = op.next();
        }
        // Committed ops are part of the log, even if the journal lacks them.
        self.op_head = self.op_head.max(self.commit_max());
        // The commit point is valid for the recorded log view, so the superblock may store it.
        self.commit.on_log_complete();
        self.commit.on_log_view_recorded();
        self.verify_restored();
        self.identify_applied_from_log();
        self.verify_applied();
    }

    /// Returns the first op whose journal entry must be verified. That includes the applied op if
    /// its identity is unknown: its effects may have reached the disk before its entry replaced an
    /// older one.
    fn first_to_verify(&self) -> Op {
        match self.commit.applied().identity {
            Some(_) => self.commit_min().next(),
            None => self.commit_min(),
        }
    }

    /// Takes the identity of the applied op from its journal entry, if that entry is verified.
    fn identify_applied_from_log(&mut self) {
        let stored = self.log.entry(self.commit_min());
        // The mutation takes the identity from an unverified entry too.
        let verified = stored
            .filter(|stored| stored.trust == Trust::Verified || mutated!(IdentityFromStaleRecord));
        self.commit
            .set_applied_identity(verified.map(PrepareEntry::checksum));
        if self.commit.applied().identity.is_none() {
            // The applied entries cannot be verified, so they are dropped from memory. The log of
            // the view that this replica joins will supply the identity.
            self.log.evict_through(self.commit_min());
        }
    }

    /// Replaces `VIEW_UNVERIFIED` with the current view in all entries in memory. That value is
    /// meant only for the boot that reads it. An entry may be sent to peers once it is verified,
    /// and they would take a view that no replica ever reaches for a sign of another incarnation.
    fn replace_unverified_views(&mut self) {
        let view = self.view();
        let marked = |stored: &&mut PrepareEntry| stored.header().frame.view() == VIEW_UNVERIFIED;
        for stored in self.log.iter_entries_mut().filter(marked) {
            stored.message = stored.message.prepare_in_view(view);
        }
    }

    /// Verifies the entries up to the applied op, which are kept only to serve peers. An entry
    /// counts only if the hash chain leads down to it from the applied op, because state may have
    /// been installed over a journal with other prepares.
    fn verify_applied(&mut self) {
        let mut expected = self.commit.applied().identity;
        let mut op = self.commit_min();
        let first = self.log.first().unwrap_or_default();
        while op >= first && op > Op::ZERO {
            let mut below = None;
            if let Some(stored) = self.log.entry_mut(op) {
                if expected == Some(stored.checksum()) {
                    below = Some(stored.header().parent());
                } else {
                    stored.trust = Trust::Suspect;
                }
            }
            expected = below;
            op = Op(op.0 - 1);
        }
    }

    /// Marks each unapplied entry as verified or suspect, from the top down.
    ///
    /// From the commit point up, the journal is the log of the recorded log view, because all other
    /// entries were truncated before that view was recorded. Below it, older entries may be left
    /// over. There an entry is verified if it was written in that view, if a verified entry above
    /// chains to it, or if a prepare further up its chain carries a commit point that covers it.
    fn verify_restored(&mut self) {
        let mut proven_commit = Op::ZERO;
        // Below a broken link of the chain, an entry needs its own proof. A `DoViewChange` with
        // both ends of that link would not even decode.
        let mut is_unbroken = true;
        // Timestamps rise along a log. An entry that is not older than a verified entry above it
        // belongs to another log, even if the entries between them are gone.
        let mut verified_timestamp = None;
        let mut op = self
            .log
            .highest_entry()
            .unwrap_or_default()
            .min(self.op_head);
        let first = self.first_to_verify();
        while op >= first {
            let above = self
                .log
                .entry(op.next())
                .filter(|above| above.trust != Trust::Stray);
            let link = match (above, self.log.checksum(op)) {
                (Some(above), Some(identity)) => Some(has_parent(above.header(), identity)),
                _ => None,
            };
            is_unbroken = is_unbroken && link != Some(false);
            let is_linked = link == Some(true);
            if !is_linked {
                proven_commit = Op::ZERO;
            }
            let is_above_verified = above.is_some_and(|above| above.trust == Trust::Verified);
            let is_verified_parent = is_linked && is_above_verified;
            // An entry is *refuted* if the verified entry above it belongs to a later log, and has
            // another parent.
            let is_refuted = link == Some(false) && is_above_verified;
            let log_view = self.views.log_view();
            let commit_max = self.commit_max();
            let stored = self
                .log
                .entry_mut(op)
                .filter(|stored| stored.trust != Trust::Stray);
            if let Some(stored) = stored {
                proven_commit = proven_commit.max(stored.header().commit());
                let has_unverified_view = stored.header().frame.view() == VIEW_UNVERIFIED;
                let is_proven = op <= proven_commit
                    || is_verified_parent
                    || stored.header().frame.view() == log_view
                    || (op >= commit_max && is_unbroken && !has_unverified_view);
                let timestamp = stored.header().timestamp();
                let is_late = verified_timestamp.is_some_and(|above| timestamp >= above);
                // The mutation trusts an entry although a later one contradicts it.
                let is_refuted = (is_refuted || is_late) && !mutated!(ContradictedIsVerified);
                stored.trust = if is_proven && !is_refuted {
                    verified_timestamp = Some(timestamp);
                    Trust::Verified
                } else {
                    Trust::Suspect
                };
            }
            op = Op(op.0 - 1);
        }
    }

    /// Opens the only replica of a cluster. Every op in the journal is committed, and a missing one
    /// is fatal, since no peer can repair it.
    fn open_single(&mut self) -> Result<(), OpenError> {
        self.commit
            .set_applied_identity(self.log.checksum(self.commit_min()));
        self.op_head = self.op_head.max(self.commit_max());
        let mut op = self.commit_min().next();
        while op <= self.op_head {
            match self.log.entry_mut(op) {
                Some(stored) => stored.trust = Trust::Verified,
                None => return Err(OpenError::SingleDamaged { op }),
            }
            op = op.next();
        }
        self.commit.raise(self.op_head);
        self.commit.on_log_complete();
        self.start_normal();
        Ok(())
    }

    /// Becomes Normal without a view change, with the log that the replica booted with.
    pub(super) fn start_normal(&mut self) {
        // No `StartView` supplies a log, and the committed ops need no acknowledgement.
        self.views.start_with_own_log(self.op_head);
        self.acknowledged.continue_after(self.commit_max());
        self.begin_normal();
        if self.is_primary_by_view_number() {
            self.role = Role::Primary(Primary::new(&self.config.limits));
            self.timers.start(TimerName::SendHeartbeat);
        } else {
            self.role.follow();
            self.timers.start(TimerName::HeartbeatTimeout);
        }
        self.timers.wake_at(1);
    }

    /// Starts probing for the current view after a restart.
    fn open_after_restart(&mut self, await_transfer: bool, view_floor: View) {
        if self.views.log_view() == View(0) {
            self.views.raise(view_floor);
        }
        self.role.recover(Probe::new(&self.config, self.view()));
        if self.commit_max() < self.op_head {
            // This op must commit before the recovered state may answer clients.
            self.recovered_head = self.op_head;
        }
        if await_transfer {
            self.transfer_stage = TransferStage::AwaitingTarget;
        }
        self.timers.start(TimerName::Probe);
        self.timers.wake_at(1);
    }
}

/// Returns the quorum sizes for a cluster of this size.
fn quorums(replica_count: u8) -> Quorums {
    let mut quorums = Quorums::new(replica_count);
    // Each mutation makes one quorum too small by one replica.
    quorums.replication -= u8::from(mutated!(ReplicationQuorumLow));
    quorums.view_change -= u8::from(mutated!(ViewChangeQuorumLow));
    quorums
}

/// Builds the log from the recovered journal entries, which all count as durable.
fn load(config: &Config, boot: &Boot) -> Result<Log, OpenError> {
    let op_of = |entry: &LogEntry| match entry {
        LogEntry::Intact(message) => prepare_op(config, message),
        LogEntry::Damaged(op) => Ok(*op),
    };
    let mut log = Log::new(boot.commit_min.next());
    let mut previous: Option<Op> = None;
    let mut first: Option<Op> = None;
    for entry in &boot.log {
        let op = op_of(entry)?;
        if previous.is_some_and(|previous| op <= previous) || op == Op::ZERO {
            return Err(OpenError::LogOrder { op });
        }
        let lowest = *first.get_or_insert(op);
        // The span includes the applied op, because the log allocates space for every op in
        // between.
        let bottom = lowest.min(boot.commit_min.next());
        if op.0 - bottom.0 > LOG_SPAN_MAX {
            return Err(OpenError::LogSpan {
                first: bottom,
                last: op,
            });
        }
        previous = Some(op);
        match entry {
            // The mutation treats an unreadable entry as if it had never existed.
            LogEntry::Damaged(_) if mutated!(DamagedIsForgotten) => {}
            LogEntry::Damaged(op) => log.insert_damaged(*op),
            LogEntry::Intact(message) => {
                log.insert(PrepareEntry::restored(message.clone(), Storage::Durable))
            }
        }
    }
    Ok(log)
}

/// Returns the op of a journal entry. Fails with `ForeignEntry` if the entry is not a prepare of
/// this cluster and group.
fn prepare_op(config: &Config, message: &Message) -> Result<Op, OpenError> {
    if message.command() != biplane_wire::Command::Prepare {
        return Err(OpenError::ForeignEntry { op: Op::ZERO });
    }
    let header = message.header::<biplane_wire::PrepareHeader>();
    let is_ours = header.frame.cluster() == config.cluster
        && (header.group() == config.group
            || (config.group.is_metadata() && header.group().0 == 0));
    if is_ours {
        Ok(header.op())
    } else {
        Err(OpenError::ForeignEntry { op: header.op() })
    }
}
