//! Keeps passwords and tokens from leaving this host without TLS, unless the user has agreed.

use std::net::SocketAddr;

use super::Outcome;
use super::home::variable;
use crate::config::WAIVER_VARIABLE;

/// Whether a command may send credentials to other hosts without TLS.
#[derive(Debug, Clone, Copy)]
pub(in crate::tools) struct ClearText {
    is_allowed: bool,
}

impl ClearText {
    /// It may if the user `has_agreed` in some other way, or by the variable.
    pub(in crate::tools) fn new(has_agreed: bool) -> Self {
        let is_waived = variable(WAIVER_VARIABLE).is_some_and(|it| it.eq_ignore_ascii_case("true"));
        Self {
            is_allowed: has_agreed || is_waived,
        }
    }

    /// Fails if a connection without TLS to `address` must carry no credential. `remedy` says how
    /// to turn on TLS.
    pub(in crate::tools) fn check(self, address: SocketAddr, remedy: &str) -> Outcome<()> {
        if self.is_allowed || address.ip().to_canonical().is_loopback() {
            return Ok(());
        }
        Err(format!(
            "the password or token was not sent, because it would go to {address} in clear text. \
             {remedy}. On a private network, {WAIVER_VARIABLE}=true allows clear text"
        )
        .into())
    }
}
