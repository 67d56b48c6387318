//! Applies the operations that create, update and delete users, and that change their passwords and
//! permissions. Preflight has already replaced each password by its hash, so that no password
//! enters the log and all replicas store the same hash (protocol specification, chapter 05, section
//! 5.3).

use biplane_wire::request::{
    ChangePassword, CreateUser, MetadataBody, UpdatePermissions, UpdateUser, UserRequest,
};
use biplane_wire::{Codec, ErrorCode, Operation};

use super::ids::lowest_free;
use super::permissions::Action;
use super::users::{ROOT_USER_ID, User, UserStatus};
use super::{Applied, MetadataState, replies};
use crate::options::{OptionsMap, check_value_widths};

/// Legal lengths of a username in bytes.
const USERNAME_BYTES: std::ops::RangeInclusive<usize> = 3..=50;

fn check_username(username: &str) -> Result<(), ErrorCode> {
    if USERNAME_BYTES.contains(&username.len()) {
        Ok(())
    } else {
        Err(ErrorCode::InvalidUsername)
    }
}

/// Whether `flags` are a new entry, or set a flag that `old` does not. Each flag encodes as 0 or 1.
fn adds<'a, T: Codec<'a>>(flags: &T, old: Option<&T>) -> bool {
    old.is_none_or(|old| std::iter::zip(flags.encode(), old.encode()).any(|(new, old)| new > old))
}

impl MetadataState {
    /// Returns the error for a request that adds a right on a missing stream or topic, unless the
    /// op would fail for another reason. Applying an op does not check this, because old logs and
    /// other releases accept such rights.
    pub(crate) fn missing_grant_target(
        &self,
        user_id: u32,
        operation: Operation,
        body: &[u8],
    ) -> Option<ErrorCode> {
        let (wanted, old) = match MetadataBody::decode(operation, body).ok()? {
            MetadataBody::CreateUser(it) => {
                self.check_new_user(&it).ok()?;
                (it.permissions, None)
            }
            MetadataBody::UpdatePermissions(it) => {
                let user = self.users.user(&it.user);
                let user = user.filter(|user| user.id != ROOT_USER_ID)?;
                (it.permissions, user.permissions.as_ref())
            }
            _ => return None,
        };
        self.authorize(user_id, Action::ManageUsers).ok()?;
        let wanted = wanted.0?.to_permissions();
        wanted.streams.iter().find_map(|(id, entry)| {
            let old = old.and_then(|it| it.streams.get(id));
            let mut added = entry
                .topics
                .iter()
                .filter(|(id, flags)| adds(*flags, old.and_then(|it| it.topics.get(id))));
            match self.streams.by_id().get(id) {
                Some(stream) => added
                    .any(|(id, _)| !stream.topics().contains_key(id))
                    .then_some(ErrorCode::TopicIdNotFound),
                None => (adds(&entry.flags, old.map(|it| &it.flags)) || added.next().is_some())
                    .then_some(ErrorCode::StreamIdNotFound),
            }
        })
    }

    fn check_new_user(&self, body: &CreateUser<'_>) -> Result<(), ErrorCode> {
        check_username(body.username.as_str())?;
        if self.users.names.contains_key(body.username.as_str()) {
            return Err(ErrorCode::UserAlreadyExists);
        }
        // An option value of a fixed-width kind, such as an integer, must have that width.
        check_value_widths(&body.options)
    }

    pub(super) fn create_user(
        &mut self,
        body: &CreateUser<'_>,
        now: u64,
    ) -> Result<Applied, ErrorCode> {
        self.check_new_user(body)?;
        let id = lowest_free(&self.users.by_id);
        let mut options = OptionsMap::default();
        options.overlay(&body.options, true);
        let user = User {
            id,
            username: body.username.as_str().to_owned(),
            password_hash: body.password.as_str().to_owned(),
            status: UserStatus::from_u8(body.status).unwrap_or_default(),
            created_at: now,
            permissions: body.permissions.0.map(|block| block.to_permissions()),
            options,
        };
        let mut payload = Vec::new();
        replies::put_new_user(&mut payload, &user, body);
        self.users.insert(user);
        // The id may be reused, and the new user must not inherit tokens stored under it.
        self.users.reset_tokens(id);
        Ok(Applied::with_payload(payload))
    }

    pub(super) fn update_user(&mut self, body: &UpdateUser<'_>) -> Result<Applied, ErrorCode> {
        let id = self.users.user_mut(&body.user)?.id;
        let username = body.username.map(|name| name.as_str());
        check_value_widths(&body.options)?;
        if let Some(username) = username {
            check_username(username)?;
            if self
                .users
                .names
                .get(username)
                .is_some_and(|owner| *owner != id)
            {
                return Err(ErrorCode::UserAlreadyExists);
            }
        }
        let user = self.users.user_mut(&body.user)?;
        if let Some(status) = body.status.and_then(UserStatus::from_u8) {
            user.status = status;
        }
        user.options.overlay(&body.options, true);
        if let Some(username) = username {
            let old = std::mem::replace(&mut user.username, username.to_owned());
            self.users.names.remove(&old);
            self.users.names.insert(username.to_owned(), id);
        }
        Ok(Applied::default())
    }

    pub(super) fn delete_user(&mut self, body: &UserRequest<'_>) -> Result<Applied, ErrorCode> {
        let id = self.users.user_mut(&body.user)?.id;
        if id == ROOT_USER_ID {
            return Err(ErrorCode::CannotDeleteUser);
        }
        let user = self.users.by_id.remove(&id).expect("it was found");
        self.users.names.remove(&user.username);
        self.users.drop_tokens(id);
        Ok(Applied::default())
    }

    pub(super) fn change_password(
        &mut self,
        body: &ChangePassword<'_>,
    ) -> Result<Applied, ErrorCode> {
        let user = self.users.user_mut(&body.user)?;
        // Preflight leaves the new hash empty if the client gave a wrong current password.
        if body.new.as_str().is_empty() {
            return Err(ErrorCode::InvalidCredentials);
        }
        user.password_hash = body.new.as_str().to_owned();
        Ok(Applied::default())
    }

    pub(super) fn update_permissions(
        &mut self,
        body: &UpdatePermissions<'_>,
    ) -> Result<Applied, ErrorCode> {
        let user = self.users.user_mut(&body.user)?;
        if user.id == ROOT_USER_ID {
            return Err(ErrorCode::CannotChangePermissions);
        }
        user.permissions = body.permissions.0.map(|block| block.to_permissions());
        Ok(Applied::default())
    }
}
