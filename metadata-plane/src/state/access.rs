//! Records which sessions have lost their access, and with which credential each session of client
//! protocol 0.12 has logged in. Such a session outlives its connections, so only the replicated
//! state can end it reliably (protocol specification, chapter 05, section 7.4). Further
//! records end the tokens of the HTTP API: changes of passwords, logouts and deletions of users.
//!
//! Older releases and Apache Iggy do not keep these records. So the records never change the result
//! of an op: they only tell a node which sessions to refuse, and to log out with ordinary ops.
//!
//! A snapshot stores them as the access tokens of an owner that does not exist. Every release loads
//! such tokens, and never uses them.

use std::collections::{BTreeMap, BTreeSet};

use biplane_wire::request::{
    ChangePassword, DeletePersonalAccessTokenPrepared, UpdateUser, UserRequest,
};
use biplane_wire::{ClientId, Codec as _, Operation, PrepareHeader};

use super::MetadataState;
use super::logouts::{HttpLogout, Logouts};
use super::users::{ROOT_USER_ID, Token, UserStatus};
use crate::TokenMark;
use crate::options::ACCESS_GENERATION_KEY;

/// The owner under which a snapshot stores the records.
pub(crate) const RECORDS_OWNER: u32 = u32::MAX - 1;

/// Names the credential of a login in 56 bits, which is what a forwarded login has free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LoginTag(u64);

impl LoginTag {
    /// The node of the login has not named the credential.
    pub(crate) const UNKNOWN: Self = Self(0);
    const PASSWORD: Self = Self(1);

    /// Returns the tag of a login with this access token, or else with a password.
    pub(crate) fn of(token: Option<TokenMark>) -> Self {
        token.map_or(Self::PASSWORD, |token| Self((token.id >> 8).max(2)))
    }

    /// Reads the tag from the top of the nonce of a `ForwardRegister`. Those bits are zero in the
    /// nonces of other releases.
    pub(crate) fn of_nonce(nonce: u128) -> Self {
        Self((nonce >> 72) as u64)
    }

    pub(crate) fn nonce_bits(self) -> u128 {
        u128::from(self.0) << 72
    }

    /// Returns the body of the login's `Register`.
    pub(crate) fn body(self) -> Vec<u8> {
        match self {
            Self::UNKNOWN => Vec::new(),
            Self(tag) => tag.encode(),
        }
    }

    fn of_body(body: &[u8]) -> Self {
        u64::decode_exact(body).map_or(Self::UNKNOWN, Self)
    }
}

/// The credential of one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Login {
    epoch: u64,
    /// The access token and its name, which outlast the token. `None` means a password.
    pub(crate) token: Option<(TokenMark, String)>,
    /// Whether the token has been deleted. Its expiry does not count.
    pub(crate) is_revoked: bool,
}

/// What an op changes in the records, if it succeeds.
#[derive(Debug)]
pub(crate) enum AccessChange {
    /// A session begins with this login. `None` if it ends, or if its credential is not known.
    Session(ClientId, Option<Login>),
    TokenDeleted(TokenMark),
    /// All sessions of this user end.
    SessionsEnded(u32),
    /// The user, and the time in seconds if it is known.
    PasswordChanged(u32, Option<u64>),
    UserDeleted(u32),
    /// The user, the logout, and the time in seconds.
    LoggedOut(u32, HttpLogout, u64),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct AccessRecords {
    logins: BTreeMap<ClientId, Login>,
    /// By user: the op before which all of that user's sessions have ended.
    ended_before: BTreeMap<u32, u64>,
    /// By user: the op of the last change of the password, and its time in seconds. 0.7.0 records
    /// no time.
    password_ops: BTreeMap<u32, (u64, Option<u64>)>,
    /// The ids that a deleted user has had.
    deleted_users: BTreeSet<u32>,
    /// By user.
    logouts: BTreeMap<u32, Logouts>,
}

impl AccessRecords {
    pub(crate) fn login(&self, client: ClientId, epoch: u64) -> Option<&Login> {
        self.logins.get(&client).filter(|it| it.epoch == epoch)
    }

    /// Returns the lowest epoch that a session of this user may have.
    pub(crate) fn ended_before(&self, user_id: u32) -> u64 {
        self.ended_before.get(&user_id).copied().unwrap_or(0)
    }

    pub(crate) fn password_op(&self, user_id: u32) -> Option<u64> {
        Some(self.password_ops.get(&user_id)?.0)
    }

    pub(crate) fn password_time(&self, user_id: u32) -> Option<u64> {
        self.password_ops.get(&user_id)?.1
    }

    pub(crate) fn was_deleted(&self, user_id: u32) -> bool {
        self.deleted_users.contains(&user_id)
    }

    pub(crate) fn logouts(&self, user_id: u32) -> Option<&Logouts> {
        self.logouts.get(&user_id)
    }

    pub(crate) fn apply(&mut self, change: AccessChange, op: u64) {
        match change {
            AccessChange::Session(client, Some(login)) => _ = self.logins.insert(client, login),
            AccessChange::Session(client, None) => _ = self.logins.remove(&client),
            AccessChange::TokenDeleted(deleted) => {
                for login in self.logins.values_mut() {
                    login.is_revoked |= login.token.as_ref().is_some_and(|it| it.0 == deleted);
                }
            }
            AccessChange::SessionsEnded(user_id) => _ = self.ended_before.insert(user_id, op),
            AccessChange::PasswordChanged(user_id, time) => {
                self.password_ops.insert(user_id, (op, time));
            }
            AccessChange::UserDeleted(user_id) => {
                self.deleted_users.insert(user_id);
                self.password_ops.remove(&user_id);
                self.logouts.remove(&user_id);
            }
            AccessChange::LoggedOut(user_id, logout, now) => {
                self.logouts.retain(|_, logouts| logouts.expire(now));
                self.logouts.entry(user_id).or_default().insert(logout);
            }
        }
    }

    /// Drops the logins of sessions that have ended without a logout, as by an eviction from a full
    /// client table. `exists` takes a client and an epoch.
    pub(crate) fn retain_sessions(&mut self, exists: impl Fn(ClientId, u64) -> bool) {
        self.logins
            .retain(|client, login| exists(*client, login.epoch));
    }

    /// Returns each record as the name and the hash of a token. No such text is the hash of a real
    /// token, so nobody can log in with a record.
    pub(crate) fn encode(&self) -> Vec<(String, String)> {
        let logins = self.logins.iter().map(|(client, login)| {
            let token = login.token.as_ref().map(|(mark, name)| {
                let (is_revoked, expiry) = (login.is_revoked, mark.expiry.unwrap_or(0));
                format!(" {is_revoked} {} {expiry} {name}", mark.id)
            });
            let value = format!("{}{}", login.epoch, token.unwrap_or_default());
            (format!("login {}", client.0), value)
        });
        let ended = self.ended_before.iter();
        let ended = ended.map(|(user_id, op)| (format!("ended {user_id}"), op.to_string()));
        let passwords = self.password_ops.iter().map(|(user_id, (op, time))| {
            // 0.7.0 takes every record named "password" for root's.
            let kind = if *user_id == ROOT_USER_ID {
                "password"
            } else {
                "user-password"
            };
            let time = time.map(|it| format!(" {it}")).unwrap_or_default();
            (format!("{kind} {user_id}"), format!("{op}{time}"))
        });
        let deleted = self.deleted_users.iter();
        let deleted = deleted.map(|user_id| (format!("deleted {user_id}"), "0".to_owned()));
        let logouts = self.logouts.iter().map(|(user_id, logouts)| {
            let mut value = logouts.dropped_until.to_string();
            value.extend(
                logouts
                    .until
                    .iter()
                    .map(|(login, until)| format!(" {login}:{until}")),
            );
            (format!("logouts {user_id}"), value)
        });
        let records = logins.chain(ended).chain(passwords);
        records.chain(deleted).chain(logouts).collect()
    }

    /// Adds one result of [`Self::encode`]. Returns `None` for a record that it does not know.
    pub(crate) fn decode(&mut self, name: &str, value: &str) -> Option<()> {
        let mut fields = value.splitn(5, ' ');
        let op = fields.next()?.parse().ok()?;
        let change = match name.split_once(' ')? {
            ("login", client) => {
                let mut login = Login {
                    epoch: op,
                    token: None,
                    is_revoked: false,
                };
                if let Some(is_revoked) = fields.next() {
                    login.is_revoked = is_revoked.parse().ok()?;
                    let id = fields.next()?.parse().ok()?;
                    let expiry = Some(fields.next()?.parse().ok()?).filter(|it| *it != 0);
                    login.token = Some((TokenMark::new(id, expiry), fields.next()?.to_owned()));
                }
                AccessChange::Session(ClientId(client.parse().ok()?), Some(login))
            }
            ("ended", user_id) => AccessChange::SessionsEnded(user_id.parse().ok()?),
            ("password" | "user-password", user_id) => {
                let time = fields.next().and_then(|it| it.parse().ok());
                AccessChange::PasswordChanged(user_id.parse().ok()?, time)
            }
            // Applying the deletion would drop the records of the id's present user.
            ("deleted", user_id) => {
                self.deleted_users.insert(user_id.parse().ok()?);
                return Some(());
            }
            ("logouts", user_id) => {
                let logouts = self.logouts.entry(user_id.parse().ok()?).or_default();
                logouts.dropped_until = op.try_into().ok()?;
                for entry in value.split(' ').skip(1) {
                    let (login, until) = entry.split_once(':')?;
                    logouts
                        .until
                        .insert(login.parse().ok()?, until.parse().ok()?);
                }
                return Some(());
            }
            _ => return None,
        };
        self.apply(change, op);
        Some(())
    }
}

impl MetadataState {
    /// Returns what a prepare will change in the records. Call it before the op is applied.
    pub(crate) fn access_change(
        &self,
        header: &PrepareHeader,
        body: &[u8],
    ) -> Option<AccessChange> {
        match header.operation() {
            Operation::Register => {
                if let Some(logout) = HttpLogout::of_client(header.client()) {
                    let now = header.timestamp() / 1_000_000;
                    return Some(AccessChange::LoggedOut(header.user_id(), logout, now));
                }
                let login = self.login_of(header, LoginTag::of_body(body));
                Some(AccessChange::Session(header.client(), login))
            }
            Operation::Logout => Some(AccessChange::Session(header.client(), None)),
            // Under client id 0, the primary removes a token that has expired.
            Operation::DeletePersonalAccessToken if header.client() != ClientId(0) => {
                let wanted = DeletePersonalAccessTokenPrepared::decode(body).ok()?;
                let token = self.users.token(wanted.user_id, wanted.name.as_str())?;
                (!wanted.only_if_expired).then(|| AccessChange::TokenDeleted(TokenMark::of(token)))
            }
            Operation::UpdateUser => {
                let update = UpdateUser::decode(body).ok()?;
                let user = self.users.user(&update.user)?;
                // A reactivation counts too, because a login that was checked just before the
                // deactivation may have committed after it.
                let ends_sessions = user.status == UserStatus::Inactive
                    || update.status == Some(UserStatus::Inactive.as_u8())
                    || update.options.get(ACCESS_GENERATION_KEY).is_some();
                ends_sessions.then_some(AccessChange::SessionsEnded(user.id))
            }
            Operation::ChangePassword => {
                let user = ChangePassword::decode(body).ok()?.user;
                let time = Some(header.timestamp() / 1_000_000);
                Some(AccessChange::PasswordChanged(
                    self.users.user_id(&user)?,
                    time,
                ))
            }
            Operation::DeleteUser => {
                let user = UserRequest::decode(body).ok()?.user;
                self.users.user_id(&user).map(AccessChange::UserDeleted)
            }
            _ => None,
        }
    }

    fn login_of(&self, register: &PrepareHeader, tag: LoginTag) -> Option<Login> {
        let (token, is_revoked) = match tag {
            LoginTag::UNKNOWN => return None,
            LoginTag::PASSWORD => (None, false),
            _ => {
                let marked = |(name, token): (&str, &Token)| {
                    let mark = TokenMark::of(token);
                    (LoginTag::of(Some(mark)) == tag).then(|| (mark, name.to_owned()))
                };
                match self.users.tokens_of(register.user_id()).find_map(marked) {
                    Some(token) => (Some(token), false),
                    // The token was removed after the node of the login had checked it.
                    None => (Some((TokenMark::new(0, None), String::new())), true),
                }
            }
        };
        Some(Login {
            epoch: register.op().0,
            token,
            is_revoked,
        })
    }
}
