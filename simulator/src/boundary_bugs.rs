//! Deliberate bugs at the boundary of a node, which need no change of the cores: disks that lie,
//! forged frames and wrong answers.

use biplane_journal::{DiskOp, DiskRequest};
use biplane_vsr::mutation::Bug;
use biplane_wire::{
    Command, CommitHeader, GroupId, Message, Op, PrepareHeader, PrepareOkHeader, ReplicaId,
    ReplyHeader, prepare,
};

use crate::machine::{Answer, Call};

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutation {
    /// Syncs are answered and not carried out.
    SyncIsIgnored,
    /// The superblock is answered and not written.
    SuperblockIsNotWritten,
    /// An acknowledgement counts for two replicas.
    VoteCountsTwice,
    /// Success is answered before anything is committed.
    AnswerBeforeCommit,
    /// A replica comes back without its disk and takes part at once.
    RestartForgetsTheDisk,
    /// Backups hear that everything prepared is committed.
    CommitAboveHead,
    /// No backup ever notices that the primary is gone.
    NoElection,
    /// Polls return one message less than they say.
    PollDropsAMessage,
    /// Names of files are not synced, neither by themselves nor after a rename.
    DirectoryIsNotSynced,
    /// The superblock is written over itself and not beside it.
    SuperblockInPlace,
    /// A heartbeat of one partition is taken for one of another too.
    FrameOfAnotherGroup,
    /// A prepare that is sent for repair has another body than the one that was committed.
    RepairedBodyDiffers,
    /// A rule of the consensus core, or of the planes above it, is switched off.
    Core(Bug),
}

impl Mutation {
    /// The request a lying disk carries out in place of `request`.
    #[must_use]
    pub fn disk(self, request: DiskRequest) -> DiskRequest {
        let DiskRequest { queue, token, op } = request;
        let op = match (self, op) {
            (
                Self::SyncIsIgnored,
                DiskOp::Write {
                    path, offset, data, ..
                },
            ) => DiskOp::Write {
                path,
                offset,
                data,
                sync: false,
            },
            (Self::SuperblockIsNotWritten, DiskOp::Replace { path, .. })
                if path.name().starts_with("superblock") =>
            {
                // A harmless operation with the same kind of completion.
                DiskOp::SyncDir {
                    path: path.parent().unwrap_or(path),
                }
            }
            (Self::SuperblockInPlace, DiskOp::Replace { path, data })
                if path.name().starts_with("superblock") =>
            {
                DiskOp::Write {
                    path,
                    offset: 0,
                    data,
                    sync: true,
                }
            }
            (_, op) => op,
        };
        DiskRequest { queue, token, op }
    }

    /// A frame that goes to `to` before `message` does.
    #[must_use]
    pub(crate) fn forged_before(self, message: &Message) -> Option<Message> {
        if self != Self::RepairedBodyDiffers || message.command() != Command::RepairPrepare {
            return None;
        }
        let header: PrepareHeader = *message.header();
        let mut body = message.body().to_vec();
        *body.last_mut()? ^= 1;
        let header = header.with_command(Command::Prepare);
        Some(prepare::build_with_body(header, &body).prepare_to_repair())
    }

    /// A frame that goes to `to` after `message`.
    #[must_use]
    pub fn forged(self, to: u8, replicas: u8, message: &Message) -> Option<Message> {
        match (self, message.command()) {
            (Self::VoteCountsTwice, Command::PrepareOk) => {
                let mut header: PrepareOkHeader = *message.header();
                let other = (0..replicas).find(|&it| it != to && it != header.frame.replica().0)?;
                header.frame.set_replica(ReplicaId(other));
                Some(Message::sealed(header, &[]))
            }
            (Self::CommitAboveHead, Command::Commit) => {
                let mut header: CommitHeader = *message.header();
                header.set_commit(Op(header.commit().0 + 1));
                Some(Message::sealed(header, &[]))
            }
            _ => None,
        }
    }

    /// A copy of `message` for another of the node's groups, which the node then handles too.
    #[must_use]
    pub fn strayed(self, message: &Message, groups: &[GroupId]) -> Option<Message> {
        if self != Self::FrameOfAnotherGroup || message.command() != Command::Commit {
            return None;
        }
        let mut header: CommitHeader = *message.header();
        let of = header.group();
        let mut others = groups.iter().filter(|it| !it.is_metadata() && **it != of);
        header.set_group(*others.next().filter(|_| !of.is_metadata())?);
        Some(Message::sealed(header, &[]))
    }

    /// An answer a node gives by itself as soon as a call arrives.
    #[must_use]
    pub(crate) fn early_answer(
        self,
        call: &Call,
        head: impl FnOnce(GroupId) -> Op,
    ) -> Option<Answer> {
        let Call::Request {
            group,
            client,
            request,
            ..
        } = call
        else {
            return None;
        };
        if self != Self::AnswerBeforeCommit {
            return None;
        }
        let mut header = ReplyHeader::new(Command::Reply);
        header.set_client(*client);
        header.set_request(biplane_wire::RequestNumber(*request));
        header.set_op(head(*group).next());
        let message = Message::from_parts(header, &[]);
        Some(Answer::Replied { code: 0, message })
    }

    /// The answer a client gets in place of `answer`.
    #[must_use]
    pub fn answer(self, answer: Answer) -> Answer {
        match (self, answer) {
            (
                Self::PollDropsAMessage,
                Answer::Polled {
                    status: 0,
                    mut body,
                },
            ) => {
                if let Some(count) = body.get_mut(12) {
                    *count = count.wrapping_add(1);
                }
                Answer::Polled { status: 0, body }
            }
            (_, answer) => answer,
        }
    }
}
