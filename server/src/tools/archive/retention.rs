//! Which of its earlier generations a backup keeps.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::generations::Generation;
use super::{Archive, ArchiveError, Manifest};

/// For how many days the default keeps generations.
pub(in crate::tools) const DAYS: u64 = 14;
const DAY_MICROS: u64 = 86_400 * 1_000_000;
/// The most generations that stay because a deletion or a purge has followed them.
const BEFORE_REMOVALS_MAX: usize = 100;
/// The largest `--keep`. It is bounded because a run reads every kept manifest before it removes
/// files.
const KEEP_MAX: usize = 1000;

/// By the number of each generation that a deletion or a purge has followed: when a run found that,
/// in microseconds since the epoch.
pub(in crate::tools) type BeforeRemovals = BTreeMap<u64, u64>;

/// The value of `--keep`.
///
/// A manifest stores it as a number, which releases up to 0.7.0 take for a count. They wrote 1
/// unless they were told otherwise, so 1 is read as the default, and `--keep 1` is stored as 0,
/// which they take for 1. The default is stored as a count that nobody can choose, so their runs
/// delete none of its generations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "usize", into = "usize")]
pub(in crate::tools) enum Keep {
    /// The latest generation of each of the last [`DAYS`] days, and the [`BeforeRemovals`].
    #[default]
    Daily,
    /// So many generations, the latest included.
    Newest(usize),
}

impl Keep {
    pub(in crate::tools) fn parse(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(count @ 1..=KEEP_MAX) => Ok(Self::Newest(count)),
            _ if text == "default" => Ok(Self::Daily),
            _ => Err(format!("write 1 to {KEEP_MAX}, or `default`")),
        }
    }
}

impl From<usize> for Keep {
    fn from(stored: usize) -> Self {
        match stored {
            0 => Self::Newest(1),
            2..=KEEP_MAX => Self::Newest(stored),
            _ => Self::Daily,
        }
    }
}

impl From<Keep> for usize {
    fn from(keep: Keep) -> Self {
        match keep {
            Keep::Daily => KEEP_MAX + 1,
            Keep::Newest(1) => 0,
            Keep::Newest(count) => count,
        }
    }
}

impl Manifest {
    /// Takes from the `earlier` generations, the newest first, those that this one does not keep.
    pub(super) fn take_surplus(&self, earlier: &mut Vec<Generation>) -> Vec<Generation> {
        if let Keep::Newest(count) = self.keep {
            return earlier.split_off(earlier.len().min(count - 1));
        }
        let first_day = self.began_at.saturating_sub((DAYS - 1) * DAY_MICROS);
        let first_day = Generation::new(0, first_day).day();
        let mut days = BTreeSet::from([self.generation().day()]);
        let is_surplus = |name: &mut Generation| {
            let is_daily = name.day() >= first_day && days.insert(name.day());
            !is_daily && !self.is_before_removal(name)
        };
        earlier.extract_if(.., is_surplus).collect()
    }

    /// Whether this generation keeps an earlier one because a deletion or a purge has followed it.
    pub(in crate::tools) fn is_before_removal(&self, earlier: &Generation) -> bool {
        let kept = self.before_removals.as_ref();
        kept.is_some_and(|it| it.contains_key(&earlier.number()))
    }

    /// Whether a partition of the `later` generation has none of the messages that it has here.
    fn loses_a_partition_in(&self, later: &Self) -> bool {
        let mut parts = self.partitions.iter().filter(|(_, it)| it.messages() > 0);
        parts.any(|(group, part)| {
            let then = later.partitions.get(group);
            then.is_none_or(|it| it.end < part.end || it.first >= part.messages_end())
        })
    }
}

impl Archive {
    /// The choice of the last run, which holds for a run without `--keep`.
    pub(in crate::tools) fn keep(&self) -> Result<Keep, ArchiveError> {
        let last = self.last_intact_head()?;
        Ok(last.map(|last| last.keep).unwrap_or_default())
    }

    /// The [`BeforeRemovals`] so far. Where runs of 0.7.0 have not recorded them, the manifests
    /// show which generations have lost messages.
    pub(super) fn before_removals(&self) -> Result<BeforeRemovals, ArchiveError> {
        if let Some(recorded) = self.last_intact_head()?.and_then(|it| it.before_removals) {
            return Ok(recorded);
        }
        let (mut kept, mut later) = (BeforeRemovals::new(), None::<Manifest>);
        for generation in self.generations() {
            let manifest = match self.manifest(generation) {
                Err(error) if error.is_damage() => continue,
                read => read?,
            };
            if let Some(later) = later.filter(|it| manifest.loses_a_partition_in(it)) {
                kept.insert(manifest.number, later.began_at);
            }
            if let Some(recorded) = manifest.before_removals {
                kept.extend(recorded);
                break;
            }
            later = Some(manifest);
        }
        Ok(kept)
    }

    /// The [`BeforeRemovals`] of a run that began `now`, and has found a removal after the
    /// generation `found`. The days count from then, since that generation may be older than they.
    pub(in crate::tools) fn next_before_removals(
        &self,
        found: Option<&Generation>,
        now: u64,
    ) -> Result<BeforeRemovals, ArchiveError> {
        let mut kept = self.before_removals()?;
        kept.retain(|_, at| now.saturating_sub(*at) < DAYS * DAY_MICROS);
        kept.extend(found.map(|name| (name.number(), now)));
        Ok(kept.into_iter().rev().take(BEFORE_REMOVALS_MAX).collect())
    }
}
