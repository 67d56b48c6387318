//! Logins, users and personal access tokens.

use std::sync::Arc;
use std::time::Duration;

use biplane_metadata_plane::Freshness;
use biplane_wire::request::{
    ChangePassword, ClientRequest, CreatePersonalAccessToken, CreateUser,
    DeletePersonalAccessToken, OptionScope, UpdatePermissions, UpdateUser, UserRequest,
};
use biplane_wire::response::{
    PersonalAccessTokenRecord, RawPersonalAccessToken, UserDetails, UserRecord,
};
use biplane_wire::v12::Resource;
use biplane_wire::{
    Codec as _, ErrorCode, Identifier, OptionalPermissions, Permissions, PermissionsBlock, Text8,
    TlvBuilder,
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::options::{OptionValues, Purpose};
use super::patch::old_update;
use super::{Served, decode, decode_present, name, options};
use crate::core::audit::logins::PresentedCredential;
use crate::core::cluster_identity::ClusterClaim;
use crate::core::{Credential, END_ACCESS, Identified};
use crate::driver::http::Web;
use crate::driver::http::answer::Answer;
use crate::driver::http::ask::Kind;
use crate::driver::http::call::{Call, Caller};
use crate::driver::http::permissions::PermissionsJson;
use crate::driver::http::shapes::UserJson;
use crate::driver::queries::question::{OwnedIdentifier, Question};

/// Lengths of passwords and of names of access tokens (chapter 08 sections 4.3 and 5.2).
const PASSWORD_BYTES: std::ops::RangeInclusive<usize> = 3..=100;
const TOKEN_NAME_BYTES: std::ops::RangeInclusive<usize> = 3..=30;

#[derive(Deserialize)]
struct LoginBody {
    username: String,
    password: String,
}

#[derive(Deserialize)]
struct TokenBody {
    token: String,
}

#[derive(Serialize)]
struct IdentityJson {
    user_id: u32,
    access_token: AccessTokenJson,
}

#[derive(Serialize)]
struct AccessTokenJson {
    token: String,
    expiry: u64,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum StatusBody {
    Active,
    Inactive,
}

impl StatusBody {
    const fn byte(self) -> u8 {
        match self {
            Self::Active => 1,
            Self::Inactive => 2,
        }
    }
}

#[derive(Deserialize)]
struct CreateUserBody {
    username: String,
    password: String,
    status: StatusBody,
    #[serde(default)]
    options: OptionValues,
    #[serde(default)]
    permissions: Option<PermissionsJson>,
}

#[derive(Deserialize)]
struct UpdateUserBody {
    #[serde(default)]
    username: Option<String>,
    #[serde(default)]
    status: Option<StatusBody>,
    #[serde(default)]
    options: OptionValues,
}

#[derive(Deserialize)]
struct PasswordBody {
    current_password: String,
    new_password: String,
}

#[derive(Deserialize)]
struct ResetBody {
    new_password: String,
}

#[derive(Deserialize)]
struct PermissionsBody {
    permissions: Option<PermissionsJson>,
}

#[derive(Deserialize)]
struct CreateTokenBody {
    name: String,
    expiry: u64,
}

#[derive(Serialize)]
struct TokenJson<'a> {
    name: &'a str,
    expiry_at: Option<u64>,
}

fn token_list(payload: &[u8]) -> Served {
    let mut tokens: Vec<PersonalAccessTokenRecord<'_>> = decode(payload)?;
    tokens.sort_by_key(|token| token.name.as_str());
    let tokens: Vec<_> = tokens
        .iter()
        .map(|token| TokenJson {
            name: token.name.as_str(),
            expiry_at: (token.expiry_at != 0).then_some(token.expiry_at),
        })
        .collect();
    Ok(Answer::json(&tokens))
}

fn permissions_bytes(json: Option<PermissionsJson>) -> Option<Vec<u8>> {
    json.map(|json| Permissions::from(json).encode())
}

fn permissions_block(bytes: Option<&[u8]>) -> Result<OptionalPermissions<'_>, Answer> {
    let block = bytes.map(PermissionsBlock::parse).transpose();
    let block = block.map_err(|_| Answer::error(ErrorCode::InvalidCommand))?;
    Ok(OptionalPermissions(block))
}

fn bad_password(field: &str) -> Answer {
    Answer::error(ErrorCode::InvalidPassword).about(field, "must have 3 to 100 bytes")
}

/// A password that a field of the protocol can hold.
fn password<'a>(field: &str, text: &'a str) -> Result<Text8<'a>, Answer> {
    Text8::new(text).map_err(|_| bad_password(field))
}

/// A new password: its length is checked here, since only its hash is
/// replicated.
fn new_password<'a>(field: &str, text: &'a str) -> Result<Text8<'a>, Answer> {
    if !PASSWORD_BYTES.contains(&text.len()) {
        return Err(bad_password(field));
    }
    password(field, text)
}

impl Web {
    /// Checks a credential and issues a token to its owner.
    async fn identity(&self, call: &Call, credential: Credential) -> Served {
        if !self.status.is_recovered() {
            return Err(Answer::no_answer());
        }
        let shown = PresentedCredential::of(&credential);
        let login = match &credential {
            Credential::Issued(renewed) => Some(renewed.login),
            _ => None,
        };
        let owner = self.identify(credential).await;
        let renewable = |it: Identified| {
            it.is_renewable
                .then_some(it)
                .ok_or(ErrorCode::Unauthenticated)
        };
        let owner = match owner.and_then(renewable) {
            // A renewal has no password that a later check could compare with current metadata.
            Ok(owner) if login.is_some() && owner.freshness != Freshness::Current => {
                return Err(Answer::no_answer());
            }
            Ok(owner) => owner,
            Err(ErrorCode::TransientNotAccepted) => return Err(Answer::no_answer()),
            Err(code) => {
                self.audit_login(&call.head, shown).await;
                return Err(Answer::error(code));
            }
        };
        let cluster = ClusterClaim::new(self.identity.cluster, *self.status.cluster.lock());
        let now = self.status.now_seconds();
        let issued = self.tokens.issue(&owner, login, cluster, now);
        let (token, expiry) = issued.ok_or_else(|| Answer::error(ErrorCode::CannotGenerateJwt))?;
        Ok(Answer::json(&IdentityJson {
            user_id: owner.account.id,
            access_token: AccessTokenJson { token, expiry },
        }))
    }

    pub(super) async fn log_in(&self, call: &Call) -> Served {
        let LoginBody { username, password } = call.json()?;
        self.identity(call, Credential::Password { username, password })
            .await
    }

    pub(super) async fn refresh_token(&self, call: &Call) -> Served {
        let TokenBody { token } = call.json()?;
        let Some(verified) = self.tokens.verify(&token, self.status.now_seconds()) else {
            // Only its issuer renews a trusted token: one of ours would outlive the issuer's trust.
            let trusted = self
                .issuers
                .verify(&token, self.status.now_seconds())
                .await?;
            self.audit_login(&call.head, self.shown(&token)).await;
            return Err(Answer::error(match trusted {
                Some(_) => ErrorCode::InvalidAccessToken,
                None => ErrorCode::Unauthenticated,
            }));
        };
        self.identity(call, Credential::Issued(verified.issued))
            .await
    }

    pub(super) async fn log_in_by_token(&self, call: &Call) -> Served {
        let TokenBody { token } = call.json()?;
        self.identity(call, Credential::Token(token)).await
    }

    pub(super) async fn users(&self, call: &Call, caller: &Caller) -> Served {
        let payload = self.read(call, caller, &ClientRequest::GetUsers).await?;
        let mut users: Vec<UserRecord<'_>> = decode(&payload)?;
        users.sort_by_key(|user| user.id);
        let users: Vec<_> = users.into_iter().map(UserJson::from).collect();
        Ok(Answer::json(&users))
    }

    pub(super) async fn user(&self, call: &Call, caller: &Caller) -> Served {
        let user = match call.parameter(0) {
            "me" => Identifier::Numeric(caller.account.id),
            _ => call.identifier(0)?,
        };
        let request = ClientRequest::GetUser(UserRequest { user });
        let payload = self.read(call, caller, &request).await?;
        let user: UserDetails<'_> = decode_present(&payload)?;
        Ok(Answer::json(&UserJson::from(user)))
    }

    pub(super) async fn create_user(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let body: CreateUserBody = call.json()?;
        let permissions = permissions_bytes(body.permissions);
        let block = body.options.block()?;
        let request = ClientRequest::CreateUser(CreateUser {
            username: name(&body.username, ErrorCode::InvalidUsername)?,
            password: new_password("password", &body.password)?,
            status: body.status.byte(),
            permissions: permissions_block(permissions.as_deref())?,
            options: options(&block)?,
        });
        let explain = |refusal| {
            body.options
                .explain(OptionScope::User, Purpose::Creation, refusal)
        };
        let payload = self.write(call, caller, &request).await.map_err(explain)?;
        let user: UserDetails<'_> = decode(&payload)?;
        Ok(Answer::json(&UserJson::from(user)))
    }

    pub(super) async fn update_user(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let user = call.identifier(0)?;
        let Some(body) = old_update::<UpdateUserBody>(call)? else {
            return self.patch(call, caller, Resource::User(user)).await;
        };
        let username = body.username.as_deref();
        let username = username.map(|text| name(text, ErrorCode::InvalidUsername));
        let block = body.options.block()?;
        let request = ClientRequest::UpdateUser(UpdateUser {
            user,
            username: username.transpose()?,
            status: body.status.map(StatusBody::byte),
            options: options(&block)?,
        });
        let explain = |refusal| {
            body.options
                .explain(OptionScope::User, Purpose::Update, refusal)
        };
        self.commit(call, caller, request).await.map_err(explain)
    }

    pub(super) async fn delete_user(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let user = call.identifier(0)?;
        let request = ClientRequest::DeleteUser(UserRequest { user });
        self.commit(call, caller, request).await
    }

    pub(super) async fn change_password(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let user = call.identifier(0)?;
        let body: PasswordBody = call.json()?;
        let request = ClientRequest::ChangePassword(ChangePassword {
            user,
            current: password("current_password", &body.current_password)?,
            new: new_password("new_password", &body.new_password)?,
        });
        self.commit(call, caller, request).await
    }

    pub(super) async fn update_permissions(
        self: &Arc<Self>,
        call: &Call,
        caller: &Caller,
    ) -> Served {
        let user = call.identifier(0)?;
        let body: PermissionsBody = call.json()?;
        let permissions = permissions_bytes(body.permissions);
        let request = ClientRequest::UpdatePermissions(UpdatePermissions {
            user,
            permissions: permissions_block(permissions.as_deref())?,
        });
        self.commit(call, caller, request).await
    }

    pub(super) async fn tokens(&self, call: &Call, caller: &Caller) -> Served {
        let request = ClientRequest::GetPersonalAccessTokens;
        let payload = self.read(call, caller, &request).await?;
        token_list(&payload)
    }

    /// A request on behalf of the user whom the path names. The core finds that user behind the
    /// body, and checks the right.
    fn for_user(
        &self,
        call: &Call,
        request: &ClientRequest<'_>,
    ) -> Result<(Kind, Vec<u8>), Answer> {
        let (kind, mut body) = self.encode(request)?;
        call.identifier(0)?.write(&mut body);
        Ok((kind, body))
    }

    pub(super) async fn user_tokens(&self, call: &Call, caller: &Caller) -> Served {
        let (kind, body) = self.for_user(call, &ClientRequest::GetPersonalAccessTokens)?;
        token_list(
            &self
                .read_body(call, caller, kind, &body, Duration::ZERO)
                .await?,
        )
    }

    pub(super) async fn delete_user_token(
        self: &Arc<Self>,
        call: &Call,
        caller: &Caller,
    ) -> Served {
        let request = ClientRequest::DeletePersonalAccessToken(DeletePersonalAccessToken {
            name: name(call.parameter(1), ErrorCode::InvalidPersonalAccessTokenName)?,
        });
        let (kind, body) = self.for_user(call, &request)?;
        self.write_body(call, caller, kind, body).await?;
        Ok(Answer::empty(204))
    }

    pub(super) async fn reset_password(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let wanted: ResetBody = call.json()?;
        let request = ClientRequest::ChangePassword(ChangePassword {
            user: call.identifier(0)?,
            current: password("current_password", "")?,
            new: new_password("new_password", &wanted.new_password)?,
        });
        let (kind, body) = self.for_user(call, &request)?;
        self.write_body(call, caller, kind, body).await?;
        Ok(Answer::empty(204))
    }

    pub(super) async fn end_access(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let no_options = TlvBuilder::new();
        let request = ClientRequest::UpdateUser(UpdateUser {
            user: call.identifier(0)?,
            username: None,
            status: Some(END_ACCESS),
            options: options(&no_options)?,
        });
        self.commit(call, caller, request).await
    }

    pub(super) async fn user_sessions(&self, call: &Call, caller: &Caller) -> Served {
        let user = match call.identifier(0)? {
            _ if call.parameter(0) == "me" => OwnedIdentifier::Numeric(caller.account.id),
            Identifier::Numeric(id) => OwnedIdentifier::Numeric(id),
            Identifier::Named(name) => OwnedIdentifier::Named(name.to_string()),
        };
        let counts = self.ask(|answer| Question::Logins(caller.account, user, answer));
        let counts = counts.await?;
        Ok(Answer::json(&json!({
            "unknown_logins": counts.unknown, "password_logins": counts.password,
        })))
    }

    /// Creates a token of the user whom the path names, or else of the caller.
    pub(super) async fn create_token(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let body: CreateTokenBody = call.json()?;
        if !TOKEN_NAME_BYTES.contains(&body.name.len()) {
            return Err(Answer::error(ErrorCode::InvalidPersonalAccessTokenName));
        }
        let request = ClientRequest::CreatePersonalAccessToken(CreatePersonalAccessToken {
            name: name(&body.name, ErrorCode::InvalidPersonalAccessTokenName)?,
            expiry: body.expiry,
        });
        let too_long = ErrorCode::InvalidPersonalAccessTokenExpiry;
        let explain = |refusal: Answer| {
            if refusal.body != Answer::error(too_long).body {
                return refusal;
            }
            let rule = "must end before the token of this request does; a login with a password \
                        sets no limit";
            refusal.about("expiry", rule)
        };
        let (kind, body) = if call.parameters.is_empty() {
            self.encode(&request)?
        } else {
            self.for_user(call, &request)?
        };
        let payload = self.write_body(call, caller, kind, body).await;
        let payload = payload.map_err(explain)?;
        let raw: RawPersonalAccessToken<'_> = decode(&payload)?;
        Ok(Answer::json(&json!({ "token": raw.token.as_str() })))
    }

    pub(super) async fn delete_token(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let request = ClientRequest::DeletePersonalAccessToken(DeletePersonalAccessToken {
            name: name(call.parameter(0), ErrorCode::InvalidPersonalAccessTokenName)?,
        });
        self.commit(call, caller, request).await
    }
}
