//! The circumstances in which a case runs.

use crate::support::deployment::Setup;

/// One set of circumstances.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Variation {
    pub(crate) nodes: usize,
    /// The node that the fault hits first, counted from the metadata primary.
    pub(crate) target: usize,
    /// Changes of the primary before the fault.
    pub(crate) view_changes: u32,
    /// Clients write and read all the time; otherwise the cluster is idle during the fault.
    pub(crate) loaded: bool,
    /// Nodes come back at once after they die, and also after they exit by themselves.
    pub(crate) supervised: bool,
    /// The seed of the messages and of all other random choices.
    pub(crate) seed: u64,
}

/// The variations that a case has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Varies {
    /// In everything.
    Fully,
    /// In everything but the target, which is the primary or does not matter.
    ButForTarget,
    /// In size, target and view, always under load and with a supervisor.
    UnderLoad,
    /// In the size of the cluster.
    InSize,
    /// Not at all.
    Never,
}

impl Varies {
    /// Every variation. The first has three nodes, aims at the primary of view 0, and is loaded.
    pub(crate) fn all(self, seed: u64) -> Vec<Variation> {
        let mut all = Vec::new();
        for nodes in [3, 5] {
            for target in 0..nodes {
                for view_changes in 0..3 {
                    for (loaded, supervised) in
                        [(true, false), (true, true), (false, false), (false, true)]
                    {
                        all.push(Variation {
                            nodes,
                            target,
                            view_changes,
                            loaded,
                            supervised,
                            seed,
                        });
                    }
                }
            }
        }
        let first = all[0];
        all.retain(|it| match self {
            Self::Fully => true,
            Self::ButForTarget => it.target == 0,
            Self::UnderLoad => it.loaded && it.supervised,
            Self::InSize => Variation { nodes: 3, ..*it } == first,
            Self::Never => *it == first,
        });
        all
    }
}

impl Variation {
    pub(crate) fn setup(&self) -> Setup {
        Setup {
            supervised: self.supervised,
            ..Setup::new(self.nodes)
        }
    }

    /// The fewest nodes that are a majority.
    pub(crate) fn majority(&self) -> usize {
        self.nodes / 2 + 1
    }
}

impl std::fmt::Display for Variation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let load = if self.loaded { "loaded" } else { "idle" };
        let restarts = if self.supervised {
            "supervised"
        } else {
            "manual"
        };
        let (nodes, target, view) = (self.nodes, self.target, self.view_changes);
        write!(
            f,
            "nodes{nodes}_target{target}_view{view}_{load}_{restarts}"
        )
    }
}
