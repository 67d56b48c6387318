//! Limits how often a plain restore restarts with the latest generation, after backup runs have
//! removed the one that it was reading. A restore that is slower than the producers would otherwise
//! never end.

/// The most attempts in a row that leave no fewer bytes to copy than an earlier attempt did.
const FUTILE_ATTEMPTS_MAX: u32 = 8;

#[derive(Default)]
pub(super) struct RetryLimit {
    least_lacking_bytes: Option<u64>,
    futile_attempts: u32,
}

impl RetryLimit {
    /// Records an attempt that ended with `lacking_bytes` still to copy. Returns whether to try
    /// again.
    pub(super) fn allows_retry(&mut self, lacking_bytes: u64) -> bool {
        if self
            .least_lacking_bytes
            .is_none_or(|least| lacking_bytes < least)
        {
            self.least_lacking_bytes = Some(lacking_bytes);
            self.futile_attempts = 0;
        } else {
            self.futile_attempts += 1;
        }
        self.futile_attempts < FUTILE_ATTEMPTS_MAX
    }
}
