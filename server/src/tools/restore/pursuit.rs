//! Decides whether a plain restore goes on with the latest generation, after runs have removed the
//! one that it was reading.

/// Generations in a row that may go without the restore getting nearer to its end.
const SETBACKS_MAX: u32 = 8;

#[derive(Default)]
pub(super) struct Pursuit {
    least_lacking_bytes: Option<u64>,
    setbacks: u32,
}

impl Pursuit {
    /// Takes how much of the removed generation the folder lacked. A restore that is slower than
    /// the producers would otherwise never end.
    pub(super) fn goes_on(&mut self, lacking_bytes: u64) -> bool {
        if (self.least_lacking_bytes).is_none_or(|least| lacking_bytes < least) {
            self.least_lacking_bytes = Some(lacking_bytes);
            self.setbacks = 0;
        } else {
            self.setbacks += 1;
        }
        self.setbacks < SETBACKS_MAX
    }
}
