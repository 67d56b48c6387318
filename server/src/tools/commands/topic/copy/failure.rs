//! Why a copy ends before it is complete, which decides its exit code.

use std::fmt;
use std::process::ExitCode;

use biplane_wire::ErrorCode;

use crate::tools::connect::Error;

/// The exit code after which running the command again does not help.
const MISMATCH: u8 = 3;

pub(super) type Result<T> = std::result::Result<T, Failure>;

#[derive(Debug)]
pub(super) enum Failure {
    /// The target is not, or no longer, a copy of the source.
    Mismatch(String),
    Source(Error),
    Target(Error),
    /// A signal, or the end of `--timeout`.
    Stopped,
}

impl Failure {
    pub(super) fn of_source(error: impl ToString) -> Self {
        Self::Source(Error::Other(error.to_string()))
    }

    pub(super) fn of_target(error: impl ToString) -> Self {
        Self::Target(Error::Other(error.to_string()))
    }

    /// Whether a node has refused a request, as it does after a purge or a deletion.
    pub(super) fn is_refusal(&self) -> bool {
        matches!(self, Self::Source(error) | Self::Target(error) if error.code().is_some()
            || matches!(error, Error::Status(_)))
    }

    pub(super) fn exit_code(&self) -> ExitCode {
        match self {
            Self::Mismatch(_) => ExitCode::from(MISMATCH),
            _ => ExitCode::FAILURE,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_forbidden = |error: &Error| error.code() == Some(ErrorCode::Unauthorized);
        match self {
            Self::Mismatch(why) => f.write_str(why),
            Self::Source(error) if is_forbidden(error) => {
                f.write_str("source: this user has no right to read the topic")
            }
            Self::Target(error) if is_forbidden(error) => {
                f.write_str("target: this user has no right to manage the topic")
            }
            Self::Source(error) => write!(f, "source: {error}"),
            Self::Target(error) => write!(f, "target: {error}"),
            Self::Stopped => f.write_str("stopped; run the same command again to continue"),
        }
    }
}
