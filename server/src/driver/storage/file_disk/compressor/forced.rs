//! The test switch `BIPLANE_TEST_COMPRESS`, with which a node compresses any segment at random
//! times: also the one that it appends to, a staged one, and one that does not shrink. All tests of
//! real nodes then exercise the layer.

use std::time::{Duration, Instant};

use biplane_journal::DiskPath;
use biplane_vsr::Prng;
use tracing::warn;

use super::super::FileView;
use super::super::execute::Files;
use super::changes::Partition;
use super::scan;
use crate::driver::storage::compression::Form;

const SWITCH: &str = "BIPLANE_TEST_COMPRESS";
const PAUSE_MILLIS_MAX: u64 = 200;

#[derive(Debug)]
pub(super) struct Forced {
    random: Prng,
    pub(super) due: Instant,
}

impl Forced {
    /// Like the deliberate bugs, the switch does not exist in a release build.
    pub(super) fn if_switched_on() -> Option<Self> {
        if !cfg!(debug_assertions) || std::env::var_os(SWITCH).is_none_or(|value| value != "1") {
            return None;
        }
        warn!("{SWITCH} is set: segments are compressed at random");
        Some(Self {
            random: Prng::new(getrandom::u64().unwrap_or(0)),
            due: Instant::now(),
        })
    }

    /// Sets the time of the next job.
    pub(super) fn pause(&mut self) {
        self.due = Instant::now() + Duration::from_millis(self.random.up_to(PAUSE_MILLIS_MAX));
    }

    /// Returns a random segment of a random partition, if that has one which a job would change.
    pub(super) fn choose(&mut self, files: &Files, view: &FileView) -> Option<DiskPath> {
        let mut ids = [0; 3];
        for depth in 0..ids.len() {
            ids[depth] = self.pick(scan::ids_below(files, &ids[..depth]).ok()?)?;
        }
        let mut segments = view.segments(&Partition(ids).folder()).ok()?;
        segments.retain(|it| it.form != Form::Compressed && it.plain > 0);
        Some(self.pick(segments)?.path)
    }

    fn pick<T>(&mut self, mut items: Vec<T>) -> Option<T> {
        let last = items.len().checked_sub(1)?;
        Some(items.swap_remove(self.random.up_to(last as u64) as usize))
    }
}
