//! Merges the `DoViewChange` messages ([`Vote`]) of a view change into the log of the new view,
//! which must have every op that may have been committed. The merge is a pure function (chapter 03
//! section 8.5.1).
//!
//! For each op above the commit point there are three outcomes. The op is discarded if a nack
//! quorum proves that too few replicas can have acknowledged it. It is kept if a voter can serve
//! its body. Otherwise the merge waits for more votes.
//!
//! The votes with the highest log view are *canonical*, and their headers define the log. A vote of
//! a lower log view that has another prepare at an op counts as a nack. Two canonical votes that
//! disagree do not: that can only be corruption, and the merge does not decide.
//!
//! To *resolve* an op is to find out which prepare the new log has there, and the *child* of a
//! prepare is the next one, which names it as its parent.

use biplane_wire::{Checksum, DoViewChangeHeader, Op, PrepareHeader, ReplicaId, Suffix, View};

use crate::constants::PIPELINE_MAX;
use crate::mutation::mutated;
use crate::quorum::Quorums;

/// The content of one replica's `DoViewChange` message.
#[derive(Clone, Debug)]
pub struct Vote {
    /// The sender.
    pub replica: ReplicaId,
    /// The last view in which the sender's status was Normal.
    pub log_view: View,
    /// The highest op of the sender's log, which `entries[0]` describes.
    pub op: Op,
    /// The sender's commit point, at most `op`.
    pub commit: Op,
    /// The suffix of the sender's log, descending from `op`.
    pub entries: Vec<VoteEntry>,
}

/// What a vote says about one op.
#[derive(Clone, Copy, Debug)]
pub struct VoteEntry {
    /// The header of the prepare; `None` if the voter does not know it.
    pub header: Option<PrepareHeader>,
    /// Whether the voter is certain that it never acknowledged this op.
    pub nack: bool,
    /// Whether the voter has the verified prepare with its body, and can serve it.
    pub present: bool,
}

impl Vote {
    /// Reads the vote from a received frame.
    #[must_use]
    pub fn of_frame(header: &DoViewChangeHeader, suffix: &Suffix<'_>) -> Self {
        let entry = |entry: biplane_wire::SuffixEntry<'_>| VoteEntry {
            header: entry.header.copied(),
            nack: entry.nack,
            present: entry.present,
        };
        Self {
            replica: header.frame.replica(),
            log_view: header.log_view(),
            op: header.op(),
            commit: header.commit(),
            entries: suffix.iter().map(entry).collect(),
        }
    }

    /// Returns the entry for `op`; `None` if the suffix does not include that op.
    #[must_use]
    pub fn at(&self, op: Op) -> Option<&VoteEntry> {
        let index = self.op.0.checked_sub(op.0)?;
        self.entries.get(usize::try_from(index).ok()?)
    }

    /// Returns the highest commit point that this vote proves: by its own field, by the commit
    /// point in its head's header, or by the height of its head. The op at which the suffix ends is
    /// no such evidence.
    fn commit_evidence(&self) -> Op {
        let head = self.entries.first().and_then(|entry| entry.header.as_ref());
        let embedded = head.map_or(Op::ZERO, PrepareHeader::commit);
        let bound = Op(self.op.0.saturating_sub(PIPELINE_MAX));
        self.commit.max(embedded).max(bound)
    }
}

/// The uncommitted part of the log of a new view.
#[derive(Clone, Debug, PartialEq)]
pub struct MergedLog {
    /// The highest op.
    pub head: Op,
    /// The highest op proven to be committed.
    pub commit: Op,
    /// The headers from `head` down to the commit point, without gaps. It is empty for an empty
    /// log. The header at the commit point may be missing if the merging replica has applied that
    /// op.
    pub headers: Vec<PrepareHeader>,
    /// The headers of committed prepares below `headers` that only votes of lower log views still
    /// include, descending.
    pub extras: Vec<PrepareHeader>,
}

impl MergedLog {
    /// Returns the header that this log has at `op`.
    #[must_use]
    pub fn at(&self, op: Op) -> Option<&PrepareHeader> {
        let index = self.head.0.checked_sub(op.0)?;
        let main = usize::try_from(index)
            .ok()
            .and_then(|index| self.headers.get(index));
        main.or_else(|| self.extras.iter().find(|header| header.op() == op))
    }
}

/// The result of a merge.
#[derive(Clone, Debug, PartialEq)]
pub enum Merge {
    /// The log of the new view.
    Decided(MergedLog),
    /// The votes do not decide this op yet. Another vote may help.
    Await {
        /// The op.
        op: Op,
    },
    /// No vote that can still come would help, or the votes contradict what is committed.
    Deadlock {
        /// The op.
        op: Op,
    },
}

/// The prepare that the new view's log has at one op, as far as the votes show.
#[derive(Clone, Copy)]
enum Resolution<'a> {
    /// No vote that counts has a header for the op.
    Nothing {
        /// Whether a canonical vote covers the op with neither a header nor a nack. The op may then
        /// exist although no header is known.
        unknown: bool,
    },
    /// The votes agree on one prepare.
    One {
        header: &'a PrepareHeader,
        /// The log view of the votes that supplied the header. A vote of a lower log view with
        /// another prepare counts as a nack.
        log_view: View,
    },
    /// The next prepare has a parent at this op, and no vote has that parent's header any more.
    Lost,
    /// Votes of the same log view disagree.
    Conflict,
}

/// The state of one merge.
struct Merger<'a> {
    votes: &'a [Vote],
    replica_count: u8,
    quorums: Quorums,
    /// The canonical log view.
    log_view: View,
    commit: Op,
    applied: Op,
    /// Whether to keep a canonical op despite a nack quorum, as long as a voter can serve it.
    distrusts_nacks: bool,
    /// The lowest op that the merge examines.
    low: Op,
    /// The resolution of each op, from `low` upward.
    resolved: Vec<Resolution<'a>>,
}

/// Merges the votes of one view. There must be at least a view-change quorum of them, and at most
/// one per replica.
///
/// `applied` is the highest op that the merging replica has applied. If that is the commit point,
/// no vote needs to supply the prepare there, because the replica already has its effects.
#[must_use]
pub fn merge(votes: &[Vote], replica_count: u8, applied: Op) -> Merge {
    merge_with(votes, replica_count, applied, false)
}

/// Like [`merge`]. With `distrusts_nacks`, an op of the canonical log view is kept despite a nack
/// quorum as long as a voter can serve it. Keeping an op is always safe.
pub(crate) fn merge_with(
    votes: &[Vote],
    replica_count: u8,
    applied: Op,
    distrusts_nacks: bool,
) -> Merge {
    let commit = votes
        .iter()
        .map(Vote::commit_evidence)
        .max()
        .unwrap_or_default();
    let longest = votes.iter().max_by_key(|vote| (vote.op, vote.log_view));
    let log_view = match longest {
        // The mutation makes the longest log canonical, instead of that of the highest log view.
        Some(longest) if mutated!(LongestLogWins) => longest.log_view,
        _ => votes
            .iter()
            .map(|vote| vote.log_view)
            .max()
            .unwrap_or_default(),
    };
    let mut quorums = Quorums::new(replica_count);
    // The mutation discards an op with one nack too few.
    quorums.nack -= u8::from(mutated!(NackQuorumLow));
    let low = commit.max(Op(1));
    let resolved = Vec::new();
    let mut merger = Merger {
        votes,
        replica_count,
        quorums,
        log_view,
        commit,
        applied,
        distrusts_nacks,
        low,
        resolved,
    };
    merger.resolve_all();
    merger.merge()
}

impl<'a> Merger<'a> {
    fn merge(&self) -> Merge {
        let head = match self.scan() {
            Ok(head) => head,
            Err(undecided) => return undecided,
        };
        let headers = match self.collect(head) {
            Ok(headers) => headers,
            Err(op) => return Merge::Deadlock { op },
        };
        match self.committed_elsewhere(&headers) {
            Ok(extras) => Merge::Decided(MergedLog {
                head,
                commit: self.commit,
                headers,
                extras,
            }),
            Err(op) => Merge::Deadlock { op },
        }
    }

    fn canonical_votes(&self) -> impl Iterator<Item = &'a Vote> + '_ {
        self.votes
            .iter()
            .filter(|vote| vote.log_view == self.log_view)
    }

    /// Whether all replicas have voted.
    fn is_complete(&self) -> bool {
        self.votes.len() >= usize::from(self.replica_count)
    }

    /// Returns the highest head of the canonical votes, or the commit point if that is higher.
    fn top(&self) -> Op {
        let canonical_head = self.canonical_votes().map(|vote| vote.op).max();
        canonical_head.unwrap_or_default().max(self.commit)
    }

    /// Resolves every op. It works from the top down, so that each prepare's parent checksum can
    /// identify the prepare below it.
    fn resolve_all(&mut self) {
        let mut child: Option<(&PrepareHeader, View)> = None;
        let mut resolved: Vec<Resolution<'a>> = Vec::new();
        for op in (self.low.0..=self.top().0).rev().map(Op) {
            let found = self.resolve(op, child);
            child = match found {
                Resolution::One { header, log_view } => Some((header, log_view)),
                Resolution::Nothing { .. } | Resolution::Lost | Resolution::Conflict => None,
            };
            resolved.push(found);
        }
        resolved.reverse();
        self.resolved = resolved;
        self.drop_unchained_fallbacks();
    }

    /// Drops each *fallback*, a header that came from a non-canonical vote, if it does not chain to
    /// the header below it. Such a header is not part of the canonical log.
    fn drop_unchained_fallbacks(&mut self) {
        for op in (self.low.0..=self.top().0).map(Op) {
            let Resolution::One { header, log_view } = self.resolved(op) else {
                continue;
            };
            if log_view < self.log_view && self.chains_to_below(header) == Some(false) {
                let index = usize::try_from(op.0 - self.low.0).unwrap_or(usize::MAX);
                if let Some(resolved) = self.resolved.get_mut(index) {
                    *resolved = Resolution::Nothing { unknown: true };
                }
            }
        }
    }

    /// Whether `header` chains to the header resolved for the op below; `None` if there is none.
    fn chains_to_below(&self, header: &PrepareHeader) -> Option<bool> {
        match self.resolved(header.op().previous()?) {
            Resolution::One { header: below, .. } => {
                Some(has_parent(header, below.frame.checksum()))
            }
            _ => None,
        }
    }

    fn resolved(&self, op: Op) -> Resolution<'a> {
        let index =
            op.0.checked_sub(self.low.0)
                .and_then(|index| usize::try_from(index).ok());
        let found = index.and_then(|index| self.resolved.get(index));
        found
            .copied()
            .unwrap_or(Resolution::Nothing { unknown: true })
    }

    /// Finds the prepare at `op`. `child` is the header resolved for the next op, with its log
    /// view.
    fn resolve(&self, op: Op, child: Option<(&PrepareHeader, View)>) -> Resolution<'a> {
        let unknown = match self.unanimous(op, self.log_view) {
            Resolution::Nothing { unknown } => unknown,
            Resolution::One { header, log_view } => {
                // A canonical child with another parent means that two canonical votes disagree.
                let canonical = child.filter(|(_, view)| *view == self.log_view);
                let identity = header.frame.checksum();
                let chains = canonical.is_none_or(|(child, _)| has_parent(child, identity));
                return if chains {
                    Resolution::One { header, log_view }
                } else {
                    Resolution::Conflict
                };
            }
            found => return found,
        };
        // No canonical vote has a header here. The next prepare's parent checksum identifies the
        // right one, so a header with that identity may come from any vote.
        let parent = child
            .map(|(child, _)| child.parent())
            .filter(|parent| !parent.is_zero());
        if let Some(parent) = parent {
            let mut headers = self
                .votes
                .iter()
                .filter_map(|vote| vote.at(op)?.header.as_ref());
            return match headers.find(|header| header.frame.checksum() == parent) {
                Some(header) => Resolution::One {
                    header,
                    log_view: self.log_view,
                },
                None => Resolution::Lost,
            };
        }
        if unknown && self.is_complete() {
            return self.resolve_from_older_views(op);
        }
        Resolution::Nothing { unknown }
    }

    /// Resolves `op` when all replicas have voted and the canonical votes know nothing about it. If
    /// a prepare was committed there, another voter acknowledged it and has it under a log view at
    /// least that of the commit, and no later log view has a different one. So the highest log view
    /// with a header decides.
    fn resolve_from_older_views(&self, op: Op) -> Resolution<'a> {
        let has_header = |vote: &&Vote| vote.at(op).is_some_and(|entry| entry.header.is_some());
        match self
            .votes
            .iter()
            .filter(has_header)
            .map(|vote| vote.log_view)
            .max()
        {
            Some(log_view) => self.unanimous(op, log_view),
            None => Resolution::Nothing { unknown: true },
        }
    }

    /// Resolves `op` from the votes of one log view, which must agree.
    fn unanimous(&self, op: Op, log_view: View) -> Resolution<'a> {
        let mut found: Option<&PrepareHeader> = None;
        let mut unknown = false;
        for vote in self.votes.iter().filter(|vote| vote.log_view == log_view) {
            let entry = vote.at(op);
            let Some(header) = entry.and_then(|entry| entry.header.as_ref()) else {
                unknown |= vote.op >= op && !entry.is_some_and(|entry| entry.nack);
                continue;
            };
            match found {
                Some(earlier) if earlier.frame.checksum() != header.frame.checksum() => {
                    return Resolution::Conflict;
                }
                Some(_) => {}
                None => found = Some(header),
            }
        }
        match found {
            Some(header) => Resolution::One { header, log_view },
            None => Resolution::Nothing { unknown },
        }
    }

    /// Finds the head of the merged log: the op before the first uncommitted one that a nack quorum
    /// discards. A voter must be able to serve every op up to there.
    fn scan(&self) -> Result<Op, Merge> {
        let top = self.top();
        for op in (self.low.0..=top.0).map(Op) {
            let resolved = self.resolved(op);
            let (copies, nacks) = self.count(op, resolved);
            if op == self.commit && op == self.applied {
                continue;
            }
            // A committed op is kept as long as one voter has it, however many have lost it.
            let is_nacked = nacks >= usize::from(self.quorums.nack);
            let is_latest =
                matches!(resolved, Resolution::One { log_view, .. } if log_view == self.log_view);
            let is_kept_anyway = self.distrusts_nacks && is_latest && copies > 0;
            if is_nacked && op > self.commit && !is_kept_anyway {
                return Ok(Op(op.0 - 1));
            }
            if is_nacked && copies == 0 {
                return Err(Merge::Deadlock { op });
            }
            if copies == 0 || !matches!(resolved, Resolution::One { .. }) {
                return Err(self.undecided(op));
            }
        }
        Ok(top)
    }

    /// Returns the result for an op that the votes do not decide: wait, unless all replicas have
    /// voted.
    fn undecided(&self, op: Op) -> Merge {
        if self.is_complete() {
            Merge::Deadlock { op }
        } else {
            Merge::Await { op }
        }
    }

    /// Returns how many voters can serve the prepare resolved for `op`, and how many nack it.
    fn count(&self, op: Op, resolved: Resolution<'_>) -> (usize, usize) {
        let (mut copies, mut nacks) = (0, 0);
        for vote in self.votes {
            if vote.op < op {
                // The voter's log ends below the op, so it never acknowledged it.
                nacks += 1;
                continue;
            }
            let Some(entry) = vote.at(op) else { continue };
            // Whether the voter's prepare is the resolved one; `None` if that is unknown.
            let agrees = match (resolved, &entry.header) {
                (Resolution::One { header, .. }, Some(voter_header)) => {
                    Some(header.frame.checksum() == voter_header.frame.checksum())
                }
                (Resolution::Nothing { unknown: false } | Resolution::Lost, Some(_)) => Some(false),
                (Resolution::Nothing { unknown: true }, Some(voter_header)) => {
                    self.chains_to_below(voter_header)
                }
                _ => None,
            };
            let log_view = match resolved {
                Resolution::One { log_view, .. } => log_view,
                Resolution::Nothing { .. } | Resolution::Lost | Resolution::Conflict => {
                    self.log_view
                }
            };
            let is_resolved = matches!(resolved, Resolution::One { .. });
            if is_resolved && agrees == Some(true) && entry.present {
                copies += 1;
            } else if entry.nack {
                nacks += 1;
            } else if entry.header.is_some()
                && !entry.present
                && op > vote.commit
                && !mutated!(MissingBodyNotNacked)
            {
                // The voter adopted the header and never had the body, so it never acknowledged the
                // op. The mutation fails to count such a header as a nack.
                nacks += 1;
            } else if vote.log_view < log_view && agrees == Some(false) {
                // The voter has another prepare from an older view, so it never acknowledged this
                // one.
                nacks += 1;
            }
        }
        (copies, nacks)
    }

    /// Returns the resolved headers from `head` down to the commit point. `Err` has the op at which
    /// a header is missing or does not chain.
    fn collect(&self, head: Op) -> Result<Vec<PrepareHeader>, Op> {
        let mut headers: Vec<PrepareHeader> = Vec::new();
        for op in (self.low.0..=head.0).rev().map(Op) {
            let Resolution::One { header, .. } = self.resolved(op) else {
                if op == self.commit && op == self.applied {
                    break;
                }
                return Err(op);
            };
            let child = headers.last();
            if child.is_some_and(|child| !has_parent(child, header.frame.checksum())) {
                return Err(op);
            }
            headers.push(*header);
        }
        Ok(headers)
    }

    /// Returns the headers of committed prepares that only non-canonical votes still include. A
    /// header is left out unless it is the parent of the one above it. `Err` has an op at which two
    /// such votes disagree.
    fn committed_elsewhere(&self, kept: &[PrepareHeader]) -> Result<Vec<PrepareHeader>, Op> {
        let mut claims: Vec<PrepareHeader> = Vec::new();
        for vote in self
            .votes
            .iter()
            .filter(|vote| vote.log_view < self.log_view)
        {
            for header in vote.entries.iter().filter_map(|entry| entry.header) {
                let is_kept = kept.iter().any(|other| other.op() == header.op());
                if is_kept || header.op() > vote.commit {
                    continue;
                }
                match claims.iter().find(|other| other.op() == header.op()) {
                    Some(other) if other.frame.checksum() != header.frame.checksum() => {
                        return Err(header.op());
                    }
                    Some(_) => {}
                    None => claims.push(header),
                }
            }
        }
        claims.sort_by_key(|header| std::cmp::Reverse(header.op()));
        let mut extras: Vec<PrepareHeader> = Vec::new();
        for header in claims {
            let above = header.op().next();
            let child = extras.iter().chain(kept).find(|other| other.op() == above);
            if child.is_some_and(|child| has_parent(child, header.frame.checksum())) {
                extras.push(header);
            }
        }
        Ok(extras)
    }
}

/// Whether `child` has the prepare with identity `below` as its parent. A zero on either side means
/// that no checksum was computed, and matches.
fn has_parent(child: &PrepareHeader, below: Checksum) -> bool {
    below.is_zero() || child.parent().is_zero() || child.parent() == below
}
