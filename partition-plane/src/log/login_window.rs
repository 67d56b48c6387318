//! Tracks which request numbers a client's latest login has used.
//!
//! A partition recognises retries by its *deduplication table*, which records the committed request
//! numbers per client id. A client with a fixed id may start again at 1 after a new login, so a
//! used number alone does not prove that a request is a retry.

use crate::format::fingerprint::ContentDigest;

/// The request numbers that a client's latest login has committed, as one replica saw them. It is
/// neither stored nor transferred.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LoginWindow {
    /// Numbers up to this one came by state transfer, which omits the hashes of their content.
    pub(crate) content_unknown_through: u64,
    /// The id of that login, as a request's fingerprint carries it. `None` if the latest write did
    /// not carry one.
    pub(crate) login: Option<u64>,
    /// Whether the login has committed a number that the deduplication table already counted as
    /// used.
    pub(crate) has_restarted_numbers: bool,
    highest: u64,
    /// Bit `k` stands for `highest - k`.
    window: u128,
    /// A hash of the content of request `highest`. A client that waits for each reply retries only
    /// that request.
    content: Option<ContentDigest>,
}

impl LoginWindow {
    pub(super) fn transferred(watermark: u64) -> Self {
        Self {
            content_unknown_through: watermark,
            ..Self::default()
        }
    }

    /// Records a commit. `was_used` says whether the deduplication table already counted the number
    /// as used.
    pub(super) fn record(
        &mut self,
        number: u64,
        login: Option<u64>,
        content: Option<ContentDigest>,
        was_used: bool,
    ) {
        if login.is_none() || login != self.login {
            *self = Self::transferred(self.content_unknown_through);
            self.login = login;
        }
        self.has_restarted_numbers |= was_used;
        if number >= self.highest {
            self.window = shifted(self.window, number - self.highest).unwrap_or(0);
            self.highest = number;
            self.content = content;
        }
        self.window |= shifted(1, self.highest - number).unwrap_or(0);
    }

    /// Whether the login has committed this number; `None` if that is too long ago.
    pub(crate) fn has_used(&self, number: u64) -> Option<bool> {
        match self.highest.checked_sub(number) {
            Some(below) => shifted(1, below).map(|bit| self.window & bit != 0),
            None => Some(false),
        }
    }

    pub(crate) fn content_of(&self, number: u64) -> Option<ContentDigest> {
        self.content.filter(|_| number == self.highest)
    }
}

fn shifted(bits: u128, by: u64) -> Option<u128> {
    bits.checked_shl(u32::try_from(by).ok()?)
}
