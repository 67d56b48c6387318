//! The classes of faults, and what is remembered of each fault that struck.

use crate::time::Nanos;

/// A class of faults. Each class has its own mean time between faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultClass {
    /// Power fails.
    Crash,
    /// A node is paused.
    Pause,
    /// The network is partitioned.
    Partition,
    /// A link stalls.
    Clog,
    /// A connection breaks.
    Reset,
    /// A sector of a file is corrupted.
    Rot,
    /// A disk is replaced by an empty one.
    Wipe,
    /// A node stops gracefully.
    Stop,
    /// An acknowledged record is corrupted, and power fails.
    Decay,
    /// One side of a connection is gone and the other does not know.
    HalfOpen,
    /// Links stall one after the other, and resume in another order.
    Swizzle,
    /// A network partition begins and heals many times.
    Flap,
    /// Clients and nodes do not hear each other.
    Cutoff,
    /// A node is slow at everything.
    SlowNode,
    /// A disk is full.
    Full,
    /// A write or a read goes to another place of a log.
    Misdirect,
    /// A write was confirmed and never happened.
    LostWrite,
}

impl FaultClass {
    /// All of them.
    pub const ALL: [Self; 17] = [
        Self::Crash,
        Self::Pause,
        Self::Partition,
        Self::Clog,
        Self::Reset,
        Self::Rot,
        Self::Wipe,
        Self::Stop,
        Self::Decay,
        Self::HalfOpen,
        Self::Swizzle,
        Self::Flap,
        Self::Cutoff,
        Self::SlowNode,
        Self::Full,
        Self::Misdirect,
        Self::LostWrite,
    ];

    /// Its name on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.counter().split_at("fault: ".len()).1
    }

    /// The name its faults are counted under.
    #[must_use]
    pub const fn counter(self) -> &'static str {
        match self {
            Self::Crash => "fault: crash",
            Self::Pause => "fault: pause",
            Self::Partition => "fault: partition",
            Self::Clog => "fault: clog",
            Self::Reset => "fault: reset",
            Self::Rot => "fault: rot",
            Self::Wipe => "fault: wipe",
            Self::Stop => "fault: stop",
            Self::Decay => "fault: decay",
            Self::HalfOpen => "fault: halfopen",
            Self::Swizzle => "fault: swizzle",
            Self::Flap => "fault: flap",
            Self::Cutoff => "fault: cutoff",
            Self::SlowNode => "fault: slownode",
            Self::Full => "fault: full",
            Self::Misdirect => "fault: misdirect",
            Self::LostWrite => "fault: lostwrite",
        }
    }

    /// The class of a name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|class| class.name() == name)
    }
}

/// A fault that struck.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Strike {
    /// Its class.
    pub class: FaultClass,
    /// Its number within the class, by which the setting `skip` leaves it out.
    pub number: u64,
    /// When.
    pub at: Nanos,
}
