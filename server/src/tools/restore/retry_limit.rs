//! Decides whether a plain restore goes on with the latest generation, after runs have removed the
//! one that it was reading.

/// Generations in a row that may go without the restore getting nearer to its end.
const FUTILE_ATTEMPTS_MAX: u32 = 8;

#[derive(Default)]
pub(super) struct RetryLimit {
    least_lacking_bytes: Option<u64>,
    futile_attempts: u32,
}

impl RetryLimit {
    /// Takes how much of the removed generation the folder lacked. A restore that is slower than
    /// the producers would otherwise never end.
    pub(super) fn allows_retry(&mut self, lacking_bytes: u64) -> bool {
        if (self.least_lacking_bytes).is_none_or(|least| lacking_bytes < least) {
            self.least_lacking_bytes = Some(lacking_bytes);
            self.futile_attempts = 0;
        } else {
            self.futile_attempts += 1;
        }
        self.futile_attempts < FUTILE_ATTEMPTS_MAX
    }
}
