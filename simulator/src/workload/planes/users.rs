//! Users with permissions and access tokens, and clients that become one of them.

use biplane_wire::request::{
    ChangePassword, CreatePersonalAccessToken, CreateUser, DeletePersonalAccessToken,
    UpdatePermissions, UpdateUser, UserRequest,
};
use biplane_wire::{
    ClientId, Codec as _, GlobalPermissions, Identifier, Operation, OptionalPermissions,
    Options as TlvOptions, Permissions, PermissionsBlock, Text8,
};

use super::{PlanesWorkload, ROOT_ID};
use crate::machine::Call;
use crate::prng::Prng;
use crate::requests;

/// Most users beside the root user.
const USERS_MAX: usize = 4;

/// A block that allows some things and not others.
fn permissions(prng: &mut Prng) -> Vec<u8> {
    let mut all = Permissions::all();
    let flags: &mut GlobalPermissions = &mut all.global;
    for flag in [
        &mut flags.manage_users,
        &mut flags.manage_streams,
        &mut flags.read_streams,
        &mut flags.manage_topics,
        &mut flags.read_topics,
        &mut flags.poll_messages,
        &mut flags.send_messages,
    ] {
        *flag = prng.chance(600_000);
    }
    // Entries that allow nothing: what matters is whether they outlive their stream or topic.
    for _ in 0..prng.below(3) {
        let entry = all.streams.entry(prng.below(3) as u32).or_default();
        entry.topics.entry(prng.below(3) as u32).or_default();
    }
    all.encode()
}

fn optional(block: &[u8]) -> OptionalPermissions<'_> {
    OptionalPermissions(Some(
        PermissionsBlock::parse(block).expect("a block made here"),
    ))
}

fn text(text: &str) -> Text8<'_> {
    Text8::new(text).expect("a short text")
}

impl PlanesWorkload {
    /// Something about users, or a logout after which the client is another user.
    pub(super) fn manage_users(&mut self, prng: &mut Prng) -> Call {
        let others: Vec<u32> = self.directory.users.clone();
        let some = prng.pick(&others).copied().unwrap_or(ROOT_ID);
        let name = format!("user-{}", prng.below(6));
        let token = format!("token-{}", prng.below(3));
        let user = Identifier::Numeric(some);
        match prng.weighted(&[20, 15, 10, 10, 15, 10, 20, 10]) {
            0 if others.len() <= USERS_MAX => {
                self.directory_at = None;
                let block = permissions(prng);
                let body = CreateUser {
                    username: requests::name(&name),
                    password: text("secret"),
                    status: 1,
                    permissions: optional(&block),
                    options: TlvOptions::EMPTY,
                };
                self.metadata(Operation::CreateUser, body)
            }
            1 => {
                let block = permissions(prng);
                let permissions = optional(&block);
                let body = UpdatePermissions { user, permissions };
                self.metadata(Operation::UpdatePermissions, body)
            }
            2 => {
                self.directory_at = None;
                let body = UserRequest { user };
                self.metadata(Operation::DeleteUser, body)
            }
            3 => {
                let right = prng.chance(700_000);
                let body = ChangePassword {
                    user,
                    current: text(if right { "secret" } else { "wrong" }),
                    new: text("secret"),
                };
                self.metadata(Operation::ChangePassword, body)
            }
            4 => {
                let body = CreatePersonalAccessToken {
                    name: requests::name(&token),
                    expiry: if prng.chance(500_000) { 0 } else { 2_000_000 },
                };
                self.metadata(Operation::CreatePersonalAccessToken, body)
            }
            5 => {
                let name = requests::name(&token);
                let body = DeletePersonalAccessToken { name };
                self.metadata(Operation::DeletePersonalAccessToken, body)
            }
            7 if some != ROOT_ID => {
                let body = UpdateUser {
                    user,
                    username: None,
                    status: Some(1 + prng.below(2) as u8),
                    options: TlvOptions::EMPTY,
                };
                self.metadata(Operation::UpdateUser, body)
            }
            _ => {
                self.request += 1;
                self.next_user = some;
                Call::Logout {
                    client: self.client,
                    session: self.session.unwrap_or(0),
                    request: self.request,
                }
            }
        }
    }

    /// After a logout: another user, under a client id of its own.
    pub(super) fn become_another(&mut self) {
        self.membership = None;
        if self.next_user != self.user_id {
            self.change_id();
        }
    }

    pub(super) fn change_id(&mut self) {
        self.membership = None;
        self.user_id = self.next_user;
        self.lives += 1;
        let base = super::client_id(self.index).0;
        self.client = ClientId(base | u128::from(self.lives) << 96);
        self.request = 0;
    }
}
