//! `biplane token`: the personal access tokens of the user who asks, or of another.

use biplane_wire::ErrorCode;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::topic_address::{explain_managed, segment};
use super::{Common, values};
use crate::tools::connect::home::variable;
use crate::tools::connect::{Cluster, Error, Outcome};
use crate::tools::names::{Intent, Numbers, Target};
use crate::tools::status::table::{items, word};
use crate::tools::status::usage::table;
use crate::tools::terminal::{self, Consent};
use crate::tools::words;

const TOKENS: &str = "/personal-access-tokens";
const TOO_MANY_TOKENS: &str = "you have as many tokens as a user may have \
    (personal_access_token.max_tokens_per_user). `biplane token list` shows them, and \
    `biplane token delete NAME` frees one; both take --address and --username without a login. \
    Each `biplane login` leaves a token named login-..., until it expires or `biplane logout` \
    deletes it. A script can use one token for all its runs, in BIPLANE_TOKEN";
const OTHERS_TOKENS: &str =
    "another user's tokens take manage_users, and those of root are root's alone";
const OUTLIVES_LOGIN: &str = "a new token cannot outlast the token with which this command logs \
    in. Choose a shorter --expiry, or pass --username and --password";

#[derive(Subcommand)]
pub(in crate::tools) enum TokenCommand {
    /// Print a new token of yours, or with --user one that has the rights of another user
    Create(CreateArgs),
    /// List your tokens, or those of another user
    List(OwnerArgs),
    /// Delete a token, and end the sessions that logged in with it
    Delete(DeleteArgs),
}

#[derive(Args)]
pub(in crate::tools) struct CreateArgs {
    /// Its name, of 3 to 30 bytes
    #[arg(value_parser = token_name)]
    name: String,
    /// How long it lasts, such as 90d. To outlast the token of a profile, it needs your password
    #[arg(long, value_name = "TIME", default_value = "forever", value_parser = values::duration)]
    expiry: u64,
    #[command(flatten)]
    owner: OwnerArgs,
}

#[derive(Args)]
pub(in crate::tools) struct DeleteArgs {
    /// Its name
    #[arg(value_parser = values::name)]
    name: String,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    owner: OwnerArgs,
}

#[derive(Args)]
pub(in crate::tools) struct OwnerArgs {
    /// The tokens of this user, by name or id. It takes manage_users, and only root may name root
    #[arg(long, value_parser = values::name)]
    user: Option<String>,
    #[command(flatten)]
    numbers: Numbers,
    #[command(flatten)]
    common: Common,
}

impl OwnerArgs {
    fn resolve(&self, cluster: &Cluster, intent: Intent) -> Outcome<Owner> {
        let resolver = self.numbers.resolver(cluster, intent);
        let user = self.user.as_deref().map(|word| resolver.user(word));
        Ok(Owner {
            user: user.transpose()?,
        })
    }
}

struct Owner {
    /// `None` for the user who runs the command.
    user: Option<Target>,
}

impl Owner {
    fn path(&self) -> String {
        match &self.user {
            Some(user) => format!("/users/{}{TOKENS}", user.segment()),
            None => TOKENS.to_owned(),
        }
    }

    /// Returns what to tell the operator if a deletion may miss some sessions of this user.
    fn unknown_logins(&self, cluster: &Cluster) -> Option<String> {
        let user = self.user.as_ref().map_or("me".to_owned(), Target::segment);
        let answer = cluster.read(&format!("/users/{user}/sessions"));
        // Apache Iggy has no such route, and records no logins.
        let sessions = match answer.ok().and_then(|it| it["unknown_logins"].as_u64()) {
            Some(0) => return None,
            Some(count) => format!("{count} of this user's sessions"),
            None => "this user's sessions".to_owned(),
        };
        Some(format!(
            "the cluster has not recorded which token {sessions} of client protocol 0.12 logged in \
             with, so they may go on; to end them, and all of the user's tokens, run \
             `biplane user end-access USER`"
        ))
    }

    /// Whether the command has logged in with one of these tokens, and that one is valid now.
    fn has_token_in_use(&self, cluster: &Cluster) -> bool {
        let is_owner = |me: Value| match &self.user {
            Some(Target::Name(name)) => me["username"] == *name,
            Some(Target::Id(id) | Target::Found { id, .. }) => me["id"] == *id,
            None => true,
        };
        !cluster.has_password() && cluster.read("/users/me").is_ok_and(is_owner)
    }

    fn tokens(&self, cluster: &Cluster) -> Outcome<Value> {
        cluster
            .read(&self.path())
            .map_err(|error| match &self.user {
                Some(user) => explain_managed(error, user, OTHERS_TOKENS),
                None => error,
            })
    }
}

fn token_name(text: &str) -> Result<String, String> {
    match text.len() {
        3..=30 => Ok(text.to_owned()),
        _ => Err("the name of a token has 3 to 30 bytes".to_owned()),
    }
}

/// Whether the list at `tokens` has this token.
fn is_listed(cluster: &Cluster, tokens: &str, name: &str) -> Outcome<bool> {
    Ok(items(&cluster.read(tokens)?).any(|token| token["name"] == name))
}

/// `expiry` is in microseconds.
pub(super) fn create(cluster: &Cluster, name: &str, expiry: u64) -> Outcome<String> {
    create_for(cluster, &Owner { user: None }, name, expiry)
}

fn create_for(cluster: &Cluster, owner: &Owner, name: &str, expiry: u64) -> Outcome<String> {
    let tokens = &owner.path();
    let body = json!({ "name": name, "expiry": expiry });
    let attempt = || Ok(word(&cluster.ask("POST", tokens, &body)?["token"]));
    let existed = is_listed(cluster, tokens, name).ok();
    // Only the lost answer had the secret, so a token from that request is deleted, and the
    // request is sent again. A token that may be older than this command stays.
    let discard = |error: &Error| {
        let is_lost = matches!(error, Error::Uncertain(_));
        if existed == Some(true) || !is_listed(cluster, tokens, name)? {
            return Ok(None);
        }
        if existed.is_none() || !is_lost {
            return Err("the token may be of this command, or of another".into());
        }
        // The deletion is sent once, so that no late copy of it can delete the next token.
        let target = format!("{tokens}/{}", segment(name));
        if cluster.ask("DELETE", &target, &Value::Null).is_err()
            && is_listed(cluster, tokens, name)?
        {
            return Err("the token could not be deleted".into());
        }
        Ok(None)
    };
    let created = cluster.settle(attempt, |_| false, discard);
    if let Some(user) = &owner.user {
        return created.map_err(|error| match error.code() {
            Some(ErrorCode::PersonalAccessTokenAlreadyExists) => {
                format!("that user has a token {name:?} already; delete it, or take another name")
                    .into()
            }
            Some(ErrorCode::InvalidPersonalAccessTokenExpiry) => error,
            _ if error.has_status(405) => "--user needs a newer server; upgrade all nodes".into(),
            _ => explain_managed(error, user, OTHERS_TOKENS),
        });
    }
    match created {
        Err(error) if error.code() == Some(ErrorCode::PersonalAccessTokenAlreadyExists) => Err(
            format!("you have a token {name:?} already; delete it, or take another name").into(),
        ),
        Err(error) if error.code() == Some(ErrorCode::PersonalAccessTokensLimitReached) => {
            Err(TOO_MANY_TOKENS.into())
        }
        created => created,
    }
}

/// Connects as the user of a profile whose token expires too soon for a new one, which the cluster
/// has answered with `refusal`.
fn log_in_with_password(cluster: &Cluster, common: &Common, refusal: Error) -> Outcome<Cluster> {
    if cluster.has_password() {
        return Err(refusal);
    }
    if !cluster.uses_profile() {
        return Err(OUTLIVES_LOGIN.into());
    }
    let username = word(&cluster.read("/users/me")?["username"]);
    let prompt = format!("The new token outlasts the profile's. Password of {username}: ");
    let given = common.access.password.clone();
    let password = given
        .or_else(|| {
            common
                .access
                .profile
                .is_none()
                .then(|| variable("BIPLANE_PASSWORD"))?
        })
        .or_else(|| terminal::ask_secret(&prompt));
    cluster.connect_as(&username, &password.ok_or(OUTLIVES_LOGIN)?)
}

/// Deletes the token with which the command has logged in.
pub(super) fn delete(cluster: &Cluster, name: &str) -> Outcome<()> {
    delete_from(cluster, TOKENS, name, true)
}

/// Deletes a token of the list at `tokens`. If it `may_be_in_use` by this command, the cluster
/// refuses every request after the deletion, and that refusal is the only sign of success.
fn delete_from(cluster: &Cluster, tokens: &str, name: &str, may_be_in_use: bool) -> Outcome<()> {
    let target = format!("{tokens}/{}", segment(name));
    let is_locked_out = |error: &Error| may_be_in_use && error.has_status(401);
    let attempt = || cluster.ask("DELETE", &target, &Value::Null).map(drop);
    let check = |_: &Error| match is_listed(cluster, tokens, name) {
        Err(error) if is_locked_out(&error) => Ok(Some(())),
        listed => listed.map(|is_listed| (!is_listed).then_some(())),
    };
    let may_be_of_repeat = |error: &Error| error.has_status(404) || is_locked_out(error);
    cluster.settle(attempt, may_be_of_repeat, check)
}

pub(in crate::tools) fn run(command: TokenCommand) -> Outcome<()> {
    match command {
        TokenCommand::Create(CreateArgs {
            name,
            expiry,
            owner,
        }) => {
            let common = &owner.common;
            let cluster = common.connect()?;
            let owner = owner.resolve(&cluster, Intent::Use)?;
            let token = match create_for(&cluster, &owner, &name, expiry) {
                Err(error) if error.code() == Some(ErrorCode::InvalidPersonalAccessTokenExpiry) => {
                    create_for(
                        &log_in_with_password(&cluster, common, error)?,
                        &owner,
                        &name,
                        expiry,
                    )?
                }
                created => created?,
            };
            common.show(&json!({ "name": name, "token": token }), || token.clone());
        }
        TokenCommand::List(owner) => {
            let common = &owner.common;
            let cluster = common.connect()?;
            let tokens = owner.resolve(&cluster, Intent::Use)?.tokens(&cluster)?;
            let row = |token: &Value| {
                let expires = token["expiry_at"]
                    .as_u64()
                    .map_or("never".to_owned(), words::time);
                json!({ "name": token["name"], "expires": expires })
            };
            let rows: Vec<Value> = items(&tokens).map(row).collect();
            common.show(&json!({ "tokens": tokens }), || {
                table(&["name", "expires"], &rows)
            });
        }
        TokenCommand::Delete(DeleteArgs {
            name,
            consent,
            owner,
        }) => {
            let common = &owner.common;
            let cluster = common.connect()?;
            let owner = owner.resolve(&cluster, Intent::DeleteOrGrant)?;
            let (has, whose) = match &owner.user {
                Some(user) => (format!("user {user} has"), format!(" of user {user}")),
                None => ("you have".to_owned(), String::new()),
            };
            if !items(&owner.tokens(&cluster)?).any(|token| token["name"] == name) {
                let flag = owner.user.as_ref().map_or("", |_| " --user USER");
                let text = format!(
                    "{has} no token {name:?}; see `biplane token list{flag}`. If it has expired, \
                     `biplane user end-access USER` ends its sessions"
                );
                return Err(text.into());
            }
            consent.require(
                &cluster,
                &format!("delete token {name:?}{whose}, and end its sessions"),
            )?;
            // Asked first: the command may have logged in with this very token.
            let older = cluster.nodes_without(|node| node.ends_token_sessions);
            let unknown_logins = owner.unknown_logins(&cluster);
            let may_be_in_use = owner.has_token_in_use(&cluster);
            delete_from(&cluster, &owner.path(), &name, may_be_in_use)?;
            if !older.is_empty() {
                words::complain(format_args!(
                    "the older nodes {older:?} keep the sessions and HTTP tokens of this token; \
                     deactivate its user to end them"
                ));
            }
            if let Some(warning) = unknown_logins {
                words::complain(warning);
            }
            let json = json!({ "name": name, "deleted": true });
            common.show(&json, || format!("Deleted token {name:?}{whose}."));
        }
    }
    Ok(())
}
