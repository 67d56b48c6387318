//! Checks the invariants of the reads that wait for messages (long polls), which the simulator does
//! between two steps of the core: every read can still make progress or time out, and the memory
//! accounting matches the reads.

use super::{READS_MAX, WAIT_TICKS_MAX, WaitingReads};
use crate::clients::pending::{Pending, Wait};
use crate::clients::read_state::{Phase, Read, WaitSlot};
use crate::clients::session::{RequestInfo, Sessions};
use crate::invariants::{Leak, first_leak};

impl WaitingReads {
    /// Returns the requests that are kept here.
    pub(in crate::clients) fn kept_requests(&self) -> impl Iterator<Item = &RequestInfo> {
        self.all.values().map(|read| &read.info)
    }

    pub(in crate::clients) fn check_invariants(
        &self,
        sessions: &Sessions,
        pending: &Pending,
        now: u64,
    ) {
        for read in self.all.values() {
            self.check_phase(read, sessions, pending, now);
        }
        for (_, number) in self.timers.iter().chain(&self.by_connection) {
            assert!(
                self.all.contains_key(number),
                "an ended read leaves the indexes"
            );
        }
        let slots = self.all.values().filter_map(|read| match read.slot {
            WaitSlot::Taken(bytes) => Some((read.bound.user.id, bytes)),
            WaitSlot::Unneeded | WaitSlot::Lacking => None,
        });
        self.memory.check_invariants(slots);
        if self.all.len() > READS_MAX {
            let has_slot = |number: &u64| self.all[number].slot != WaitSlot::Lacking;
            for (id, _) in sessions.with_sockets() {
                assert!(
                    self.of(id).filter(has_slot).count() <= READS_MAX,
                    "a connection's waiting reads keep their limit"
                );
            }
        }
    }

    fn check_phase(&self, read: &Read, sessions: &Sessions, pending: &Pending, now: u64) {
        let id = read.info.connection;
        if read.phase == Phase::Polling {
            let is_own =
                |wait: &&Wait| matches!(wait, Wait::Read(number) if *number == read.number);
            assert_eq!(
                pending.waits().filter(is_own).count(),
                1,
                "a polling read has one token"
            );
            return;
        }
        let session = sessions.get(id).expect("a waiting read has a connection");
        assert_eq!(
            read.phase == Phase::Woken,
            session.has_turn_for(read.number),
            "a woken read has a turn"
        );
        assert!(
            self.by_connection.contains(&(id, read.number)),
            "a waiting read is found by its connection"
        );
        assert!(
            self.timers.contains(&(read.deadline, read.number)),
            "a waiting read has a deadline"
        );
        assert!(
            read.wake_at <= now + WAIT_TICKS_MAX + 1,
            "a read waits no longer than its limit"
        );
    }

    /// Names what is still kept for clients, which is a leak once all clients are gone.
    pub(in crate::clients) fn find_leak(&self) -> Leak {
        first_leak([("a read", self.all.len() + self.with_hidden_targets.len())])
    }
}
