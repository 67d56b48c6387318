//! Why a command did not get what it asked of the cluster, and whether to ask again.

use std::net::SocketAddr;
use std::{fmt, io};

use biplane_wire::v12::status;
use biplane_wire::{DecodeError, ErrorCode, EvictionReason};

use crate::core::freeze::REFUSAL;
use crate::driver::net::tls::TlsError;
use crate::tools::files::FileError;

pub(in crate::tools) type Outcome<T> = Result<T, Error>;

/// What is said of a node that is [`Error::OutOfReach`].
pub(in crate::tools) const NOT_ASKED: &str =
    "was not asked: add its address to --address, or use a token";

#[derive(Debug, thiserror::Error)]
pub(in crate::tools) enum Error {
    #[error(
        "credentials are missing: run `biplane login`, or pass --token, or --username and \
         --password (or BIPLANE_TOKEN, BIPLANE_USERNAME and BIPLANE_PASSWORD)"
    )]
    NoCredential,
    #[error("{0}")]
    NoAnswer(Silence),
    /// No address is known to be that of this node, and no other node can relay the request.
    #[error("node {0:?} {NOT_ASKED}")]
    OutOfReach(String),
    #[error("{0} did not answer, and may or may not have made the change; look before you repeat")]
    Uncertain(SocketAddr),
    /// An HTTP status, with the `id` of the error's body.
    #[error("{address} answers {status}: {reason}")]
    Refused {
        address: SocketAddr,
        status: u16,
        id: u32,
        reason: String,
    },
    #[error("no node has current figures: {0}. See `biplane status`")]
    Stale(String),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("a connection broke: {0}")]
    Broken(io::Error),
    /// A status of the client protocol.
    #[error("the cluster answers with error {}", status_name(*.0))]
    Status(u32),
    #[error("the cluster ended the session: {0:?}")]
    Evicted(EvictionReason),
    #[error("the cluster broke the protocol: {0}")]
    Protocol(String),
    /// Any other error, as a complete message for the user.
    #[error("{0}")]
    Other(String),
}

/// The addresses at which no node has answered.
#[derive(Debug, Default)]
pub(in crate::tools) struct Silence {
    addresses: Vec<SocketAddr>,
    /// Those that accepted a connection, and then spoke no HTTP. Only there can TLS be the cause.
    rejecting: Vec<SocketAddr>,
}

impl Silence {
    pub(super) fn at(addresses: impl IntoIterator<Item = SocketAddr>) -> Self {
        Self {
            addresses: Vec::from_iter(addresses),
            rejecting: Vec::new(),
        }
    }

    pub(super) fn rejected_at(address: SocketAddr) -> Self {
        Self {
            addresses: vec![address],
            rejecting: vec![address],
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.addresses.extend(other.addresses);
        self.rejecting.extend(other.rejecting);
    }
}

impl fmt::Display for Silence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} does not answer", either(&self.addresses))?;
        let rejecting = match (&self.addresses[..], &self.rejecting[..]) {
            (_, []) => return f.write_str(": is the node running, and is that its HTTP address?"),
            ([_], _) => "it".to_owned(),
            (_, rejecting) => either(rejecting),
        };
        write!(
            f,
            ", although {rejecting} accepts a connection: is it the HTTP address of a node, and \
             does the TLS setting match?"
        )
    }
}

fn either(addresses: &[SocketAddr]) -> String {
    match addresses {
        [] => "a node without a known HTTP address".to_owned(),
        [only] => only.to_string(),
        all => {
            let texts: Vec<String> = all.iter().map(SocketAddr::to_string).collect();
            format!("each of {}", texts.join(", "))
        }
    }
}

fn status_name(number: u32) -> String {
    let name = ErrorCode::from_u32(number).map(ErrorCode::name);
    format!(
        "{number} ({})",
        name.or(status::name(number)).unwrap_or("unknown")
    )
}

impl Error {
    /// The error code, over whichever transport.
    pub(in crate::tools) fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Refused { id, .. } | Self::Status(id) => ErrorCode::from_u32(*id),
            _ => None,
        }
    }

    pub(in crate::tools) fn has_status(&self, wanted: u16) -> bool {
        matches!(self, Self::Refused { status, .. } if *status == wanted)
    }

    pub(in crate::tools) fn is_unknown_route(&self) -> bool {
        matches!(
            self,
            Self::Refused {
                status: 404,
                id: 0,
                ..
            }
        )
    }

    /// Whether the cluster refuses a token or a password.
    pub(in crate::tools) fn refuses_credential(&self) -> bool {
        self.has_status(401) || self.code() == Some(ErrorCode::InvalidCredentials)
    }

    pub(super) fn is_frozen(&self) -> bool {
        matches!(self, Self::Refused { reason, .. } if reason == REFUSAL)
    }

    pub(super) fn is_other_cluster(&self) -> bool {
        self.has_status(421)
    }

    pub(in crate::tools) fn is_missing_topic(&self) -> bool {
        use ErrorCode as E;
        matches!(
            self.code(),
            Some(
                E::StreamIdNotFound
                    | E::StreamNameNotFound
                    | E::TopicIdNotFound
                    | E::TopicNameNotFound
            )
        )
    }

    /// Whether the same request may succeed later, or at another node.
    pub(in crate::tools) fn is_transient(&self) -> bool {
        match self {
            Self::NoAnswer(_) | Self::Stale(_) | Self::Broken(_) => true,
            Self::Refused { status, .. } => matches!(status, 307 | 429 | 502..=504),
            Self::Status(
                status::REQUEST_TOO_OLD
                | status::LIFECYCLE_BUSY
                | status::NOT_PRIMARY
                | status::TOO_MANY_WAITING,
            ) => true,
            Self::Status(_) => matches!(
                self.code(),
                Some(ErrorCode::TransientNotAccepted | ErrorCode::TransientNotCommitted)
            ),
            Self::Evicted(reason) => matches!(
                reason,
                EvictionReason::NoSession
                    | EvictionReason::SessionTooLow
                    | EvictionReason::StaleClient
            ),
            _ => false,
        }
    }
}

impl From<String> for Error {
    fn from(sentence: String) -> Self {
        Self::Other(sentence)
    }
}

impl From<&str> for Error {
    fn from(sentence: &str) -> Self {
        Self::Other(sentence.to_owned())
    }
}

impl From<FileError> for Error {
    fn from(error: FileError) -> Self {
        Self::Other(error.to_string())
    }
}

impl From<DecodeError> for Error {
    fn from(error: DecodeError) -> Self {
        Self::Protocol(error.to_string())
    }
}
