//! What one replica has seen of a client's writes, beyond the numbers in its deduplication window.

use crate::format::fingerprint::Digest;

/// The numbers that a client's latest login has used. It is neither stored nor transferred.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Trail {
    /// Numbers up to this one came by a transfer, without their content.
    pub(crate) unseen_through: u64,
    /// `None` if the latest write did not say.
    pub(crate) login: Option<u64>,
    /// The login has committed a number that an earlier one had passed.
    pub(crate) counts_anew: bool,
    highest: u64,
    /// Bit `k` stands for `highest - k`.
    window: u128,
    /// Of `highest`: the one request that a client repeats if it waits for each reply.
    content: Option<Digest>,
}

impl Trail {
    pub(super) fn transferred(watermark: u64) -> Self {
        Self {
            unseen_through: watermark,
            ..Self::default()
        }
    }

    /// `was_used` is what the deduplication window said of the number before this commit.
    pub(super) fn record(
        &mut self,
        number: u64,
        login: Option<u64>,
        content: Option<Digest>,
        was_used: bool,
    ) {
        if login.is_none() || login != self.login {
            *self = Self::transferred(self.unseen_through);
            self.login = login;
        }
        self.counts_anew |= was_used;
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

    pub(crate) fn content_of(&self, number: u64) -> Option<Digest> {
        self.content.filter(|_| number == self.highest)
    }
}

fn shifted(bits: u128, by: u64) -> Option<u128> {
    bits.checked_shl(u32::try_from(by).ok()?)
}
