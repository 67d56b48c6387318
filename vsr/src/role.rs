//! The role of a replica in its view, with the state that exists only in that role.
//!
//! A change of role replaces the whole value, so no state of the old role leaks into the new one:
//! no prepare in flight, no `DoViewChange` of an earlier view, no message that waited for the disk.
//! Only `Recovering` and `Backup` have an `amnesia` field, so an amnesic replica cannot vote or
//! lead.

pub(crate) mod amnesia;
pub(crate) mod backup;
pub(crate) mod census;
// Buffers the prepares that reach a backup before their predecessor.
mod early_prepares;
pub(crate) mod election;
pub(crate) mod pipeline;
pub(crate) mod primary;
pub(crate) mod primary_elect;
pub(crate) mod probe;

use self::amnesia::Amnesia;
use self::backup::Backup;
use self::election::Election;
use self::primary::Primary;
use self::primary_elect::PrimaryElect;
use self::probe::Probe;
use crate::status::Status;

#[derive(Debug)]
pub(crate) enum Role {
    /// Asks for the current view, and acknowledges nothing.
    Recovering {
        probe: Probe,
        amnesia: Option<Box<Amnesia>>,
    },
    /// Takes part in choosing the log of its view.
    ViewChange(Election),
    /// Orders the requests of its view.
    Primary(Primary),
    /// Follows the primary of its view.
    Backup {
        backup: Backup,
        amnesia: Option<Box<Amnesia>>,
    },
}

impl Role {
    pub(crate) fn status(&self) -> Status {
        match self {
            Self::Recovering { .. } => Status::Recovering,
            Self::ViewChange(_) => Status::ViewChange,
            Self::Primary(_) | Self::Backup { .. } => Status::Normal,
        }
    }

    /// Becomes a backup, unless it already is one. An amnesic replica stays amnesic.
    pub(crate) fn follow(&mut self) {
        if self.backup().is_none() {
            let (backup, amnesia) = (Backup::default(), self.take_amnesia());
            *self = Self::Backup { backup, amnesia };
        }
    }

    /// Starts probing for the current view. An amnesic replica stays amnesic.
    pub(crate) fn recover(&mut self, probe: Probe) {
        let amnesia = self.take_amnesia();
        *self = Self::Recovering { probe, amnesia };
    }

    pub(crate) fn primary(&self) -> Option<&Primary> {
        match self {
            Self::Primary(primary) => Some(primary),
            _ => None,
        }
    }

    pub(crate) fn primary_mut(&mut self) -> Option<&mut Primary> {
        match self {
            Self::Primary(primary) => Some(primary),
            _ => None,
        }
    }

    pub(crate) fn backup(&self) -> Option<&Backup> {
        match self {
            Self::Backup { backup, .. } => Some(backup),
            _ => None,
        }
    }

    pub(crate) fn backup_mut(&mut self) -> Option<&mut Backup> {
        match self {
            Self::Backup { backup, .. } => Some(backup),
            _ => None,
        }
    }

    pub(crate) fn election(&self) -> Option<&Election> {
        match self {
            Self::ViewChange(election) => Some(election),
            _ => None,
        }
    }

    pub(crate) fn election_mut(&mut self) -> Option<&mut Election> {
        match self {
            Self::ViewChange(election) => Some(election),
            _ => None,
        }
    }

    /// Returns the state of a primary-elect that has decided on the log of its view.
    pub(crate) fn primary_elect(&self) -> Option<&PrimaryElect> {
        self.election()?.primary_elect.as_deref()
    }

    pub(crate) fn amnesia(&self) -> Option<&Amnesia> {
        match self {
            Self::Recovering { amnesia, .. } | Self::Backup { amnesia, .. } => amnesia.as_deref(),
            Self::ViewChange(_) | Self::Primary(_) => None,
        }
    }

    pub(crate) fn amnesia_mut(&mut self) -> Option<&mut Amnesia> {
        self.amnesia_slot()?.as_deref_mut()
    }

    pub(crate) fn take_amnesia(&mut self) -> Option<Box<Amnesia>> {
        self.amnesia_slot()?.take()
    }

    fn amnesia_slot(&mut self) -> Option<&mut Option<Box<Amnesia>>> {
        match self {
            Self::Recovering { amnesia, .. } | Self::Backup { amnesia, .. } => Some(amnesia),
            Self::ViewChange(_) | Self::Primary(_) => None,
        }
    }
}
