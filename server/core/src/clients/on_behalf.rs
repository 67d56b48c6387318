//! Authorizes what an administrator, a user with the permission `manage_users`, does on behalf of
//! another user: create, list or delete that user's access tokens ("tokens" below), set the
//! password, or end all of the user's access.
//!
//! The client protocols have no such requests. The HTTP listener sends the ordinary ones, with the
//! other user's identifier appended to the body, or an `UpdateUser` with the status [`END_ACCESS`].
//! The metadata state machine checks neither a permission for tokens nor the old password, so the
//! checks here are the only ones.

use biplane_metadata_plane::state::MetadataState;
use biplane_metadata_plane::state::permissions::Action;
use biplane_metadata_plane::state::users::ROOT_USER_ID;
use biplane_wire::request::{
    ChangePassword, CreatePersonalAccessToken, DeletePersonalAccessToken, UpdateUser, command_of,
};
use biplane_wire::{ClientCode, Codec as _, Cursor, ErrorCode, Identifier, Operation};

use super::request::{Protocol, RequestInfo};

/// The status by which the HTTP listener asks to end a user's access. No user has this status.
pub const END_ACCESS: u8 = u8::MAX;

/// Returns the user on whose behalf a request is made, if it names one.
pub(super) fn target_user<'a>(info: &RequestInfo, body: &'a [u8]) -> Option<Identifier<'a>> {
    if info.protocol != Protocol::Http {
        return None;
    }
    let mut cursor = Cursor::new(body);
    // The ordinary body is skipped. The strings name the field in a decoding error.
    match command_of(&info.header)? {
        ClientCode::GetPersonalAccessTokens => {}
        ClientCode::CreatePersonalAccessToken => {
            CreatePersonalAccessToken::read(&mut cursor, "token").ok()?;
        }
        ClientCode::DeletePersonalAccessToken => {
            DeletePersonalAccessToken::read(&mut cursor, "token").ok()?;
        }
        ClientCode::ChangePassword => {
            ChangePassword::read(&mut cursor, "password").ok()?;
        }
        ClientCode::UpdateUser => {
            let update = UpdateUser::decode(body).ok()?;
            return (update.status == Some(END_ACCESS)).then_some(update.user);
        }
        _ => return None,
    }
    Identifier::decode(cursor.rest()).ok()
}

/// Returns the id of `target_user`, if `caller`, the requesting user, may act for that user.
pub(super) fn authorize(
    state: &MetadataState,
    caller: u32,
    operation: Operation,
    target_user: Identifier<'_>,
) -> Result<u32, ErrorCode> {
    let found = state.users().user(&target_user).map(|user| user.id);
    let is_about_tokens = !matches!(operation, Operation::ChangePassword | Operation::UpdateUser);
    if found == Some(caller) && is_about_tokens {
        return Ok(caller);
    }
    state.authorize(caller, Action::ManageUsers)?;
    match found.ok_or(ErrorCode::ResourceNotFound)? {
        id if id == caller && operation == Operation::UpdateUser => Ok(id),
        // A stolen token must not be enough to set its owner's password, and no administrator may
        // become root.
        id if id == caller || id == ROOT_USER_ID => Err(ErrorCode::Unauthorized),
        id => Ok(id),
    }
}

/// Returns what the user `caller` lacks if [`authorize`] has refused the request: a permission
/// ("right"), the current password, or being root. The audit log shows it.
pub(super) fn missing_right(
    state: &MetadataState,
    caller: u32,
    operation: Operation,
) -> &'static str {
    match operation {
        _ if !state.is_allowed(caller, Action::ManageUsers) => "manage_users",
        Operation::ChangePassword => "current_password",
        _ => "root",
    }
}
