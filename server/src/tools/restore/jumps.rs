//! Decides how far the partitions of a restored folder skip offsets. A running consumer drops
//! offsets that it has seen, so neither those of lost messages nor those that an earlier restore
//! has given out may go to new ones.
//!
//! All nodes must decide alike. The ends of the partitions are part of the folder's origin, so
//! nodes that have decided differently refuse each other.

use super::{Node, RestoreArgs, RestoreError, target};
use crate::tools::archive::Manifest;
use crate::tools::archive::restores::Restores;
use crate::tools::files::At as _;
use crate::tools::source::{Finding, Origin, Severity, Source};
use crate::tools::store::Location;
use crate::tools::{terminal, words};

/// The limit of `--jumps`.
const JUMPS_MAX: u8 = 64;
/// A checkpoint of `topic copy` has room for offsets below this many jumps, which is 2^47.
const OFFSETS_END: u64 = 128;

/// The value of `--jumps`.
#[derive(Debug, Clone, Copy)]
pub(super) enum Wanted {
    /// This many, or as many as the source needs by itself.
    AtLeast(u8),
    Exactly(u8),
}

impl Wanted {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(count @ ..=JUMPS_MAX) => Ok(Self::Exactly(count)),
            _ if text == "first" => Ok(Self::AtLeast(0)),
            _ => Err(format!("write `first`, or a number up to {JUMPS_MAX}")),
        }
    }

    /// Raises a minimum to `least` jumps, for partitions that end below `base` + 1 jumps.
    fn raised_to(self, least: u64, base: u64) -> Result<Self, RestoreError> {
        match (self, u8::try_from(least)) {
            (Self::Exactly(_), _) => Ok(self),
            (Self::AtLeast(own), Ok(count @ ..=JUMPS_MAX)) if base + least < OFFSETS_END => {
                Ok(Self::AtLeast(own.max(count)))
            }
            _ => Err(RestoreError::NoJumpLeft),
        }
    }

    /// Asks the operator, because of `why`.
    fn ask(why: String) -> Result<Self, RestoreError> {
        let answer = terminal::ask(&format!(
            "Earlier restores are unknown, because {why}. Was this source restored before? Enter \
             `no`, or the highest number of jumps that such a restore has printed: "
        ));
        let answer = answer.unwrap_or_default().to_lowercase();
        match answer.parse() {
            Ok(count @ ..JUMPS_MAX) => Ok(Self::AtLeast(count + 1)),
            _ if answer == "no" || answer == "n" => Ok(Self::AtLeast(0)),
            _ => Err(RestoreError::MayRepeat(why)),
        }
    }
}

/// What a restore knows of earlier ones, before it changes its folder.
pub(super) struct Earlier {
    wanted: Wanted,
    /// The backup's record, and the id of the data folder in it.
    record: Option<(Restores, u64)>,
}

impl Earlier {
    /// Reads the record of the `backup`, or else asks. `backup` is `None` if the source is none,
    /// or does not answer.
    pub(super) fn find(
        node: &Node,
        backup: Option<(&Location, &Manifest)>,
        args: &RestoreArgs,
    ) -> Result<Self, RestoreError> {
        let random = getrandom::u64().map_err(|error| std::io::Error::other(error.to_string()));
        let stored = target::read_record(&node.data)?.id;
        let id = stored.unwrap_or(random.at(&node.data)?);
        let open = |backup| Restores::open(backup, (node.identity, id), args.choice.timeout);
        let record = backup.map(open);
        // A record that may lack restores still proves those that it has.
        let readable = record.as_ref().and_then(|it| it.as_ref().ok());
        let (least, base) = readable.map_or((0, 0), |it| (it.jumps_min(), it.base()));
        let record = match backup.zip(record) {
            None => Err("only a backup records them, and none was reached".to_owned()),
            Some(((location, manifest), _)) if manifest.place != Some(location.place()) => {
                Err("the backup is a copy, or this generation is of 0.8.0 or older".to_owned())
            }
            Some((_, record)) => record
                .and_then(|it| it.probe().map(|()| it))
                .map_err(|error| format!("the backup cannot record them ({error})")),
        };
        let wanted = match (args.jumps, &record) {
            // The report names the restores that the flag overrules.
            (Some(wanted), Ok(_)) => wanted,
            (Some(wanted), Err(_)) => wanted.raised_to(least, base)?,
            (None, Err(why)) => Wanted::ask(why.clone())?.raised_to(least, base)?,
            (None, Ok(_)) => Wanted::AtLeast(0).raised_to(least, base)?,
        };
        let record = record.ok().map(|record| (record, id));
        Ok(Self { wanted, record })
    }

    /// The id that the folder must store before [`Self::settle`].
    pub(super) fn folder_id(&self) -> Option<u64> {
        Some(self.record.as_ref()?.1)
    }

    /// Decides, and records that in the backup. `left_out` is the damage that the operator has
    /// accepted.
    pub(super) fn settle(
        &self,
        source: &Source<'_>,
        left_out: &[Finding],
        args: &RestoreArgs,
    ) -> Jumps {
        let (has_all, later) = match &source.origin {
            // Only some nodes may know that the freeze was undone, but all get the same flags.
            Origin::Backup { later, .. } => (source.is_final() && !args.accept_loss, later),
            Origin::Node { is_final, .. } => (*is_final, &None),
        };
        let is_lossless = has_all && left_out.iter().all(|it| it.severity != Severity::Tail);
        let count = match self.wanted {
            Wanted::AtLeast(count) => count.max((!is_lossless).into()),
            Wanted::Exactly(count) => count,
        };
        let record = self.record.as_ref().and_then(|(record, _)| {
            let added = record.add(count, later.as_ref().map(|(name, _)| name.number()));
            let warn = |error| words::complain(format_args!("warning: {error}"));
            added.map_err(warn).ok().map(|()| record)
        });
        Jumps {
            count,
            is_lossless,
            recorded_min: record.map(Restores::jumps_min),
        }
    }
}

/// What a finish does with the offsets.
#[derive(Clone, Copy)]
pub(super) struct Jumps {
    /// How often each partition jumps.
    pub(super) count: u8,
    /// Whether the source has every offset that its cluster has assigned.
    pub(super) is_lossless: bool,
    /// The count that the backup's record asks for; `None` if no record has this restore.
    pub(super) recorded_min: Option<u64>,
}
