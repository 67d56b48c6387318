//! Ends access: says which sessions have lost theirs, and carries out the request that ends all
//! sessions and tokens of a user (protocol specification, chapter 05, section 7.4).
//!
//! That request is an `UpdateUser` which raises the user's *access generation*, a hidden option.
//! Applying it deletes no token, because replicas of other releases would then differ. Instead the
//! request waits at the front of the primary's queue, where it blocks all later requests, while the
//! primary deletes the user's tokens with ordinary ops. So the user has no token when it commits,
//! and the sessions that could have created one have ended by the next op.

use biplane_wire::request::{DeletePersonalAccessTokenPrepared, UpdateUser};
use biplane_wire::{
    ClientId, Codec as _, Identifier, Name, Operation, Options, RequestNumber, TlvBuilder, TlvKind,
};

use super::rebalance::REBALANCE_CLIENT;
use super::{MetadataPlane, TokenMark};
use crate::io::Output;
use crate::options::ACCESS_GENERATION_KEY;
use crate::state::access::LoginTag;
use crate::state::users::{ROOT_USER_ID, User, UserStatus};

/// The credential with which a session has logged in, as the replicated state knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RecordedLogin<'a> {
    /// The session is not of protocol 0.12, or has logged in below feature level 4.
    Unknown,
    /// The user's password.
    Password,
    /// This access token, with its name. The token may have been removed since.
    Token(TokenMark, &'a str),
}

/// Whether the operation may change which access tokens a user has.
pub(super) fn changes_tokens(operation: Operation) -> bool {
    use Operation::{CreatePersonalAccessToken, DeletePersonalAccessToken};
    matches!(
        operation,
        CreatePersonalAccessToken | DeletePersonalAccessToken
    )
}

impl MetadataPlane {
    /// Like [`Input::Register`](crate::io::Input::Register), and records in the replicated state
    /// that the login has used `access_token`, or else a password. All replicas must know such
    /// records.
    pub fn register_with(
        &mut self,
        access_token: Option<TokenMark>,
        token: u64,
        client: ClientId,
        user_id: u32,
        out: &mut Vec<Output>,
    ) {
        if self.halted {
            return;
        }
        self.refresh_machine_status();
        self.on_register(token, client, user_id, LoginTag::of(access_token), out);
        if self.conflict.is_none() {
            self.settle(out);
        }
    }

    /// Returns the credential of the session with this client id and epoch.
    pub fn recorded_login(&self, client: ClientId, epoch: u64) -> RecordedLogin<'_> {
        let Some(login) = self.state().access.login(client, epoch) else {
            return RecordedLogin::Unknown;
        };
        match &login.token {
            Some((mark, name)) => RecordedLogin::Token(*mark, name),
            None => RecordedLogin::Password,
        }
    }

    /// Whether a session must be refused and logged out: since its login, its user has been
    /// deactivated or has had all access ended, or its recorded token has been deleted.
    pub fn has_lost_access(&self, user_id: u32, client: ClientId, epoch: u64) -> bool {
        let records = &self.state().access;
        let revoked = records.login(client, epoch).filter(|it| it.is_revoked);
        epoch < records.ended_before(user_id)
            || revoked
                .and_then(|login| login.token.as_ref())
                .is_some_and(|(mark, _)| !self.is_in_grace(*mark, |deleter| deleter == client))
    }

    /// Returns the body of the `UpdateUser` request that ends all sessions and tokens of `user`.
    /// The host must have checked the caller's permission, because the tokens are deleted before
    /// the op is applied.
    pub fn end_access_body(&self, user: &User) -> Vec<u8> {
        self.raise_generation(user, None)
    }

    fn raise_generation(&self, user: &User, status: Option<UserStatus>) -> Vec<u8> {
        // A generation is a time, so that it can be compared with the issue time of a token that
        // names no generation, and does not repeat after a restore.
        let generation = self.wall_micros.max(user.access_generation() + 1);
        let mut block = TlvBuilder::new();
        block.option(
            ACCESS_GENERATION_KEY,
            TlvKind::U64,
            &generation.to_le_bytes(),
        );
        let update = UpdateUser {
            user: Identifier::Numeric(user.id),
            username: None,
            status: status.map(UserStatus::as_u8),
            options: Options::parse(block.bytes()).expect("one option is a block"),
        };
        update.encode()
    }

    /// Returns the user whose access a request ends, if it is such a request.
    pub(super) fn user_losing_access(&self, operation: Operation, body: &[u8]) -> Option<&User> {
        if operation != Operation::UpdateUser {
            return None;
        }
        let update = UpdateUser::decode(body).ok()?;
        update.options.get(ACCESS_GENERATION_KEY)?;
        self.state().users().user(&update.user)
    }

    /// Proposes the deletion of one access token of a user, unless a change of tokens is in flight.
    pub(super) fn delete_next_token(&mut self, user_id: u32) {
        let next = self.state().users().tokens_of(user_id).next();
        let Some(Ok(name)) = next.map(|(name, _)| Name::new(name)) else {
            return;
        };
        let body = DeletePersonalAccessTokenPrepared {
            user_id,
            name,
            only_if_expired: false,
        }
        .encode();
        if self.may_propose() && !self.is_in_flight(changes_tokens) {
            // Under client id 0 the deletion would count as an expiry, which ends no session. The 1
            // stands in for the session epoch, which the placeholder client lacks.
            let (operation, request) = (Operation::DeletePersonalAccessToken, RequestNumber(1));
            self.propose(operation, REBALANCE_CLIENT, 1, request, &body);
        }
    }

    /// Returns the op at which a user's password last changed, or 0 if no change is recorded.
    pub fn password_op(&self, user_id: u32) -> u64 {
        self.state().access.password_op(user_id).unwrap_or(0)
    }

    /// Returns the second in which a user's password last changed, if that is recorded.
    pub fn password_time(&self, user_id: u32) -> Option<u64> {
        self.state().access.password_time(user_id)
    }

    /// Whether a user who has been deleted is known to have had this id.
    pub fn is_user_id_reused(&self, user_id: u32) -> bool {
        self.state().access.was_deleted(user_id)
    }

    /// Whether a login of the HTTP API is known to have logged out.
    pub fn has_logged_out(&self, user_id: u32, login: u64) -> bool {
        let logouts = self.state().access.logouts(user_id);
        logouts.is_some_and(|it| it.contains(login))
    }

    /// Whether the logout of a token that expires at this second may have been forgotten.
    pub fn may_have_logged_out(&self, user_id: u32, expires: u64) -> bool {
        let logouts = self.state().access.logouts(user_id);
        logouts.is_some_and(|it| it.may_have_dropped(expires))
    }

    /// Whether a change of root's password is recorded. Only replicas of this release or a later
    /// one record it.
    pub fn has_root_password_changed(&self) -> bool {
        self.state().access.password_op(ROOT_USER_ID).is_some()
    }

    /// Whether root is inactive, and has been so since before its password last changed.
    pub fn was_root_inactive_at_password_change(&self) -> bool {
        let (records, users) = (&self.state().access, self.state().users().by_id());
        let root = users.get(&ROOT_USER_ID);
        root.is_some_and(|root| root.status == UserStatus::Inactive)
            && records.ended_before(ROOT_USER_ID) <= records.password_op(ROOT_USER_ID).unwrap_or(0)
    }

    /// Proposes the next op towards ending the sessions and tokens of an inactive root, and
    /// activating it. The host repeats the call until root is active.
    pub fn reactivate_root(&mut self, out: &mut Vec<Output>) {
        if !self.may_propose_next() {
            return;
        }
        let users = self.state().users();
        let root = users.by_id().get(&ROOT_USER_ID);
        let Some(root) = root.filter(|root| root.status == UserStatus::Inactive) else {
            return;
        };
        // An inactive user cannot create tokens, so no request has to be blocked meanwhile.
        if users.token_count(ROOT_USER_ID) > 0 {
            self.delete_next_token(ROOT_USER_ID);
        } else {
            let body = self.raise_generation(root, Some(UserStatus::Active));
            let operation = Operation::UpdateUser;
            self.propose(operation, ClientId(0), 0, RequestNumber(0), &body);
        }
        self.settle(out);
    }
}
