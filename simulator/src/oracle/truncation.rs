//! O11: nothing is dropped without proof.
//!
//! A view drops only ops that a quorum has nacked, so nacks must be true: a `DoViewChange` nacks an
//! op only if its sender never acknowledged it, or acknowledged it under a policy that a restart
//! may forget. And a committed op is never dropped: the log that a primary announces names the
//! canonical prepares up to the last op that was committed anywhere.

use biplane_wire::{Checksum, DoViewChangeHeader, Op, StartViewHeader, Suffix, Typed};

use super::committed::Canon;
use super::{GroupKey, Violation};

/// Counts what was checked.
#[derive(Debug, Default)]
#[non_exhaustive]
pub(crate) struct Truncation {
    /// Denials and announced ops checked.
    pub checked: u64,
}

impl Truncation {
    /// A `DoViewChange` leaves a node; `given` returns the durable acknowledgements that still bind
    /// the node.
    ///
    /// # Errors
    ///
    /// The op it denies although it acknowledged it.
    pub(crate) fn vote(
        &mut self,
        node: u8,
        key: GroupKey,
        frame: &Typed<DoViewChangeHeader>,
        given: impl Fn(Op) -> Option<Checksum>,
    ) -> Result<(), Violation> {
        let suffix = Suffix::of_do_view_change(frame).map_err(|error| {
            let text = format!("n{node} sends a vote that does not decode: {error}");
            Violation::new("O11 truncation", key.group, text)
        })?;
        for entry in suffix.iter().filter(|entry| entry.nack) {
            self.checked += 1;
            if let Some(identity) = given(entry.op) {
                let text = format!(
                    "n{node} denies op {} in view {}, which it acknowledged as {:016x}",
                    entry.op,
                    frame.header().frame.view(),
                    identity.0
                );
                return Err(Violation::new("O11 truncation", key.group, text));
            }
        }
        Ok(())
    }

    /// A primary announces its log.
    ///
    /// # Errors
    ///
    /// It ends below a committed op, or names another prepare for one.
    pub(crate) fn announcement(
        &mut self,
        node: u8,
        key: GroupKey,
        frame: &Typed<StartViewHeader>,
        canon: Option<&Canon>,
    ) -> Result<(), Violation> {
        let (Ok(suffix), Some(canon)) = (Suffix::of_start_view(frame), canon) else {
            return Ok(());
        };
        let header = frame.header();
        let view = header.frame.view();
        // A deposed primary may not know it yet, and need not have the ops that later views
        // committed.
        let is_owed = |op: Op| canon.view(op).is_some_and(|committed| committed <= view);
        let mut last = canon.last();
        while last > header.op() && !is_owed(last) {
            last = Op(last.0 - 1);
        }
        self.checked += 1;
        if header.op() < last {
            let text = format!(
                "n{node} announces view {view} with a log that ends at op {}; op {last} is \
                 committed",
                header.op(),
            );
            return Err(Violation::new("O11 truncation", key.group, text));
        }
        for named in suffix.iter().filter_map(|entry| entry.header) {
            self.checked += 1;
            let op = named.op();
            let identity = named.frame.checksum();
            let canonical = canon.identity(op).filter(|known| *known != identity);
            if let Some(canonical) = canonical.filter(|_| is_owed(op)) {
                let text = format!(
                    "n{node} announces view {view} with {:016x} at op {op}; {:016x} is committed",
                    identity.0, canonical.0
                );
                return Err(Violation::new("O11 truncation", key.group, text));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::{Command, Message, PrepareHeader, SuffixBuilder, View};

    use super::super::committed::Committed;
    use super::*;
    use crate::oracle::tests::{entry, identity};

    const KEY: GroupKey = GroupKey::METADATA;

    fn vote(op: u64, held: Option<&Message>) -> Typed<DoViewChangeHeader> {
        let mut suffix = SuffixBuilder::new(Op(op));
        let header = held.map(|message| message.header::<PrepareHeader>());
        suffix.push(header, held.is_none(), held.is_some());
        let header = DoViewChangeHeader::new(Command::DoViewChange);
        Typed::decode(suffix.do_view_change(header)).expect("a vote")
    }

    fn announcement(op: u64, named: &Message) -> Typed<StartViewHeader> {
        let mut suffix = SuffixBuilder::new(Op(op));
        suffix.push(Some(named.header::<PrepareHeader>()), false, false);
        let header = StartViewHeader::new(Command::StartView);
        Typed::decode(suffix.start_view(header)).expect("an announcement")
    }

    #[test]
    fn true_denials_pass_and_a_denial_of_what_was_acknowledged_is_found() {
        let mut oracle = Truncation::default();
        let first = entry(1, Checksum::ZERO, 10, &[]);
        oracle
            .vote(0, KEY, &vote(1, None), |_| None)
            .expect("never acknowledged");
        let given = |op: Op| (op == Op(1)).then(|| identity(&first));
        oracle
            .vote(0, KEY, &vote(1, Some(&first)), given)
            .expect("it has it");
        let denied = oracle.vote(0, KEY, &vote(1, None), given);
        assert_eq!(denied.expect_err("denied").oracle, "O11 truncation");
    }

    #[test]
    fn a_log_that_lacks_or_replaces_what_is_committed_is_found() {
        let mut committed = Committed::default();
        let first = entry(1, Checksum::ZERO, 10, &[]);
        let second = entry(2, identity(&first), 20, &[]);
        for message in [&first, &second] {
            committed.commit(0, KEY, message).expect("in order");
        }
        let canon = committed.canon(KEY);
        let mut oracle = Truncation::default();
        oracle
            .announcement(1, KEY, &announcement(2, &second), canon)
            .expect("all of it");
        let short = oracle.announcement(1, KEY, &announcement(1, &first), canon);
        assert!(short.is_err());
        // A view that was formed before the commit and starts late need not have it.
        committed.first_in(KEY, Op(2), View(1));
        let canon = committed.canon(KEY);
        let late = oracle.announcement(1, KEY, &announcement(1, &first), canon);
        late.expect("nobody follows it");
        committed.first_in(KEY, Op(2), View(0));
        let canon = committed.canon(KEY);
        let other = entry(2, identity(&first), 21, &[]);
        let replaced = oracle.announcement(1, KEY, &announcement(2, &other), canon);
        assert_eq!(replaced.expect_err("replaced").oracle, "O11 truncation");
    }
}
