//! Login and bind (chapter 11 sections 6.1 and 6.2).

use std::ops::RangeInclusive;

use crate::request::{ClientVersion, Login};
use crate::{ClientId, Codec, Cursor, DecodeError};

const TAG: u128 = 0xB1_9A12 << 104;

/// The client ids under which Biplane registers 0.12 sessions (chapter 12 section 10.1).
pub const KEYS: RangeInclusive<ClientId> = ClientId(TAG)..=ClientId(TAG | u128::MAX >> 24);

/// Whether `client` is one of the [`KEYS`], and so is a session of protocol 0.12 and not of 0.11.
#[must_use]
pub fn is_key(client: ClientId) -> bool {
    KEYS.contains(&client)
}

/// What lets further connections join a session. `Debug` does not show it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Secret<'a>(&'a [u8; 32]);

impl<'a> Secret<'a> {
    /// From random bytes.
    #[must_use]
    pub const fn new(bytes: &'a [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Its bytes.
    #[must_use]
    pub const fn bytes(self) -> &'a [u8; 32] {
        self.0
    }
}

impl std::fmt::Debug for Secret<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

impl<'a> Codec<'a> for Secret<'a> {
    fn read(cursor: &mut Cursor<'a>, field: &'static str) -> Result<Self, DecodeError> {
        cursor.array(field).map(Self)
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }
}

/// The secret of a 0.12 login, and the login without it.
///
/// # Errors
///
/// When it is too short for a secret.
pub fn split_login(mut login: Login<'_>) -> Result<(Secret<'_>, Login<'_>), DecodeError> {
    let mut cursor = Cursor::new(login.rest);
    let secret = Secret::read(&mut cursor, "secret")?;
    login.rest = cursor.rest();
    Ok((secret, login))
}

record! {
    /// BindSession (15). Its reply is that of a login, without a result section.
    #[derive(Copy)]
    pub struct BindSession<'a> {
        /// As in a login.
        version: ClientVersion<'a>,
        /// The id that logged in.
        client: ClientId,
        /// The epoch; 0 for whichever this client has.
        session: u64,
        /// The metadata op that the node must have applied.
        metadata_watermark: u64,
        /// That of the login.
        secret: Secret<'a>,
    }
}
