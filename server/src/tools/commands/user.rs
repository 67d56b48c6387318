//! `biplane user`: users with the least rights that they need.

use std::io::{self, IsTerminal as _};

use biplane_wire::ErrorCode;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::rights::{self, Rights};
use super::topic_address::{explain_managed, is_forbidden, segment};
use super::{Common, token, values};
use crate::tools::connect::{Cluster, Credential, Error, Outcome, random_text};
use crate::tools::names::{Intent, Numbers, Target};
use crate::tools::status::table::{items, number, word};
use crate::tools::status::usage::table;
use crate::tools::terminal::{self, Consent};
use crate::tools::words;

/// The name of the token that `--with-token` creates.
const FIRST_TOKEN: &str = "first";

#[derive(Subcommand)]
pub(in crate::tools) enum UserCommand {
    /// Create a user, and print a new password or a token. Only that goes to standard output
    Create(CreateArgs),
    /// List the users
    List(Common),
    /// Show the rights of a user
    Describe(UserArgs),
    /// Add rights to a user, or replace them, which deletes all others
    Grant(GrantArgs),
    /// Take rights away, named as they were granted, and show those that remain
    Revoke(RevokeArgs),
    /// Change a password. It asks for the present and the new one, or reads them as two lines
    Password(PasswordArgs),
    /// End all sessions and HTTP tokens of a user at once, and delete their access tokens. The
    /// password stays valid
    EndAccess(DeleteArgs),
    /// Delete a user with their tokens
    Delete(DeleteArgs),
}

#[derive(Args)]
pub(in crate::tools) struct CreateArgs {
    /// The name, of 3 to 50 bytes
    #[arg(value_parser = username)]
    name: String,
    #[command(flatten)]
    rights: Rights,
    /// Print a personal access token of the user, in place of a password
    #[arg(long)]
    with_token: bool,
    /// How long that token lasts, such as 90d
    #[arg(
        long,
        value_name = "TIME",
        default_value = "forever",
        requires = "with_token"
    )]
    #[arg(value_parser = values::duration)]
    expiry: u64,
    /// Take the user's password from the first line of standard input
    #[arg(long)]
    password_stdin: bool,
    #[command(flatten)]
    numbers: Numbers,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
pub(in crate::tools) struct UserArgs {
    /// The user, by name or id
    #[arg(value_parser = values::name)]
    name: String,
    #[command(flatten)]
    numbers: Numbers,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
pub(in crate::tools) struct PasswordArgs {
    /// Set the password of another user without the present one, and ask only for the new one. It
    /// takes manage_users. For root, see `biplane recover root-password`
    #[arg(long)]
    reset: bool,
    #[command(flatten)]
    user: UserArgs,
}

#[derive(Args)]
pub(in crate::tools) struct GrantArgs {
    #[command(flatten)]
    rights: Rights,
    /// Take all other rights away
    #[arg(long)]
    only: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    user: UserArgs,
}

#[derive(Args)]
pub(in crate::tools) struct DeleteArgs {
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    user: UserArgs,
}

#[derive(Args)]
pub(in crate::tools) struct RevokeArgs {
    #[command(flatten)]
    rights: Rights,
    #[command(flatten)]
    user: UserArgs,
}

pub(super) fn username(text: &str) -> Result<String, String> {
    match text.len() {
        3..=50 => values::new_name(text),
        _ => Err("a user name has 3 to 50 bytes".to_owned()),
    }
}

pub(in crate::tools) fn run(command: UserCommand) -> Outcome<()> {
    let outcome = match command {
        UserCommand::Create(args) => create(&args),
        UserCommand::List(common) => list(&common),
        UserCommand::Describe(args) => describe(&args),
        UserCommand::Grant(args) => grant(&args),
        UserCommand::Revoke(args) => revoke(&args),
        UserCommand::Password(args) => change_password(&args),
        UserCommand::EndAccess(args) => end_access(&args),
        UserCommand::Delete(args) => delete(&args),
    };
    outcome.map_err(|error| {
        if is_forbidden(&error) {
            format!("{error}. Managing users takes the permission manage_users").into()
        } else {
            error
        }
    })
}

fn read_password(cluster: &Cluster, prompt: &str) -> Outcome<String> {
    terminal::read_password(&format!("{}. {prompt}: ", cluster.title()))
}

fn create(args: &CreateArgs) -> Outcome<()> {
    let cluster = args.common.connect()?;
    let name = &args.name;
    let password = if args.password_stdin {
        read_password(&cluster, "Password of the new user")?
    } else {
        random_text::<16>()?
    };
    let resolver = args.numbers.resolver(&cluster, Intent::DeleteOrGrant);
    let mut permissions = Value::Null;
    args.rights.add_to(&mut permissions, resolver)?;
    let mut user = create_user(&cluster, name, &password, &permissions)?;
    args.rights.explain(resolver);
    let secret = match (args.with_token, args.password_stdin) {
        (true, _) => Some(("token", first_token(&cluster, args, &password)?)),
        (false, false) => Some(("password", password)),
        (false, true) => None,
    };
    let Some((kind, secret)) = secret else {
        args.common
            .show(&user, || format!("Created user {name:?}."));
        return Ok(());
    };
    user[kind] = secret.into();
    args.common.show(&user, || {
        eprintln!("Created user {name:?}. This {kind} is shown only once:");
        word(&user[kind])
    });
    Ok(())
}

pub(super) fn create_user(
    cluster: &Cluster,
    name: &str,
    password: &str,
    permissions: &Value,
) -> Outcome<Value> {
    let body = json!({
        "username": name, "password": password, "status": "active", "permissions": permissions,
    });
    let attempt = || cluster.ask("POST", "/users", &body);
    let check = |_: &Error| find_created(cluster, name, password, permissions);
    match cluster.settle(attempt, |_| false, check) {
        Err(error) if error.code() == Some(ErrorCode::UserAlreadyExists) => {
            Err(format!("user {name:?} exists already; see `biplane user grant`").into())
        }
        user => user,
    }
}

/// The user `name`, if they have the password and the rights of a creation that got no answer.
fn find_created(
    cluster: &Cluster,
    name: &str,
    password: &str,
    permissions: &Value,
) -> Outcome<Option<Value>> {
    let user = match cluster.read(&format!("/users/{}", segment(name))) {
        Err(error) if error.has_status(404) || is_forbidden(&error) => return Ok(None),
        user => user?,
    };
    if !rights::are_equal(&user["permissions"], permissions) {
        return Ok(None);
    }
    match cluster.connect_as(name, password) {
        Err(error) if error.refuses_credential() => Ok(None),
        login => login.map(|_| Some(user)),
    }
}

/// Only its owner can create a token.
fn first_token(cluster: &Cluster, args: &CreateArgs, password: &str) -> Outcome<String> {
    let own = cluster.connect_as(&args.name, password);
    own.and_then(|own| token::create(&own, FIRST_TOKEN, args.expiry))
        .map_err(|error| {
            format!("the user was created, but no token: {error}. Delete the user and repeat")
                .into()
        })
}

fn list(common: &Common) -> Outcome<()> {
    let users = common.connect()?.read("/users")?;
    common.show(&json!({ "users": users }), || {
        let row = |user: &Value| {
            let mut row = user.clone();
            // The root user has no such time.
            let created = Some(number(&user["created_at"])).filter(|micros| *micros > 1_000_000);
            row["created"] = created.map(words::time).into();
            row
        };
        table(
            &["id", "username", "status", "created"],
            &Vec::from_iter(items(&users).map(row)),
        )
    });
    Ok(())
}

fn read(cluster: &Cluster, user: &Target) -> Outcome<Value> {
    match cluster.read(&format!("/users/{}", user.segment())) {
        Err(error) if error.has_status(404) => {
            Err(format!("there is no user {user}; see `biplane user list`").into())
        }
        record => record,
    }
}

fn describe(args: &UserArgs) -> Outcome<()> {
    let cluster = args.common.connect()?;
    args.show_rights(&cluster, &args.resolve(&cluster, Intent::Use)?)
}

impl UserArgs {
    fn resolve(&self, cluster: &Cluster, intent: Intent) -> Outcome<Target> {
        self.numbers.resolver(cluster, intent).user(&self.name)
    }

    fn show_rights(&self, cluster: &Cluster, user: &Target) -> Outcome<()> {
        let user = read(cluster, user)?;
        self.common.show(&user, || {
            let name = word(&user["username"]);
            let status = word(&user["status"]);
            let rights = table(
                &["where", "permissions"],
                &rights::rows(&user["permissions"], cluster),
            );
            format!("user {name}, id {}, {status}\n\n{rights}", user["id"])
        });
        Ok(())
    }
}

fn grant(args: &GrantArgs) -> Outcome<()> {
    let cluster = args.user.common.connect()?;
    let resolver = args.user.numbers.resolver(&cluster, Intent::DeleteOrGrant);
    let target = resolver.user(&args.user.name)?;
    let user = read(&cluster, &target)?;
    let mut permissions = if args.only {
        Value::Null
    } else {
        user["permissions"].clone()
    };
    args.rights.add_to(&mut permissions, resolver)?;
    if args.only {
        let action = format!(
            "replace the rights of user {}, and delete all others",
            user["username"]
        );
        args.consent
            .require_for(&cluster, &path_of(&user), &user, &action)?;
        // Rights go by ids, which other topics may have taken while the prompt was open.
        permissions = Value::Null;
        args.rights.add_to(&mut permissions, resolver)?;
    }
    store_rights(&cluster, &user, &permissions)?;
    if args.only {
        words::complain(format_args!(
            "deleted all other rights of user {}",
            user["username"]
        ));
    }
    args.rights.explain(resolver);
    args.user.show_rights(&cluster, &target)
}

fn revoke(args: &RevokeArgs) -> Outcome<()> {
    let cluster = args.user.common.connect()?;
    let resolver = args.user.numbers.resolver(&cluster, Intent::Use);
    let target = resolver.user(&args.user.name)?;
    let user = read(&cluster, &target)?;
    let mut permissions = user["permissions"].clone();
    args.rights.take_from(&mut permissions, resolver)?;
    store_rights(&cluster, &user, &permissions)?;
    args.user.show_rights(&cluster, &target)
}

fn path_of(user: &Value) -> String {
    format!("/users/{}", user["id"])
}

pub(super) fn store_rights(cluster: &Cluster, user: &Value, permissions: &Value) -> Outcome<()> {
    let target = format!("{}/permissions", path_of(user));
    let body = json!({ "permissions": permissions });
    let attempt = || cluster.change(user, "PUT", &target, &body).map(drop);
    let check = |_: &Error| {
        let now = cluster.read(&path_of(user))?;
        let is_stored = now["created_at"] == user["created_at"]
            && rights::are_equal(&now["permissions"], permissions);
        Ok(is_stored.then_some(()))
    };
    // A user who has taken away their own manage_users is refused the repeat.
    let gives_up_managing = user["permissions"]["global"]["manage_users"] == true
        && permissions["global"]["manage_users"] != true;
    cluster.settle(
        attempt,
        |error| gives_up_managing && is_forbidden(error),
        check,
    )
}

/// A repeat of this change is refused, since `present` is the old password by then. The check sets
/// the new password to itself, which works for a deactivated user too, unlike a login.
fn replace_password(cluster: &Cluster, path: &str, present: &str, new: &str) -> Outcome<()> {
    let target = format!("{path}/password");
    let replace = |cluster: &Cluster, current: &str| {
        let body = json!({ "current_password": current, "new_password": new });
        cluster.ask("PUT", &target, &body).map(drop)
    };
    let check = |_: &Error| {
        let confirmed = match (replace(cluster, new), &cluster.settings().credential) {
            // The command itself may have logged in with the old password.
            (Err(error), Credential::Password { username, password })
                if error.refuses_credential() && password == present =>
            {
                cluster
                    .connect_as(username, new)
                    .and_then(|renewed| replace(&renewed, new))
            }
            (confirmed, _) => confirmed,
        };
        match confirmed {
            Err(error) if error.refuses_credential() => Ok(None),
            confirmed => confirmed.map(Some),
        }
    };
    let attempt = || replace(cluster, present);
    cluster.settle(attempt, Error::refuses_credential, check)
}

fn change_password(PasswordArgs { reset, user: args }: &PasswordArgs) -> Outcome<()> {
    let cluster = args.common.connect()?;
    let user = args.resolve(&cluster, Intent::Use)?;
    let name = &args.name;
    let present = if *reset {
        None
    } else {
        Some(read_password(
            &cluster,
            &format!("Present password of {name}"),
        )?)
    };
    let new = read_password(&cluster, "New password")?;
    if io::stdin().is_terminal() && read_password(&cluster, "New password again")? != new {
        return Err("nothing was changed: the new passwords differ".into());
    }
    let path = format!("/users/{}", user.segment());
    let count_sessions = || {
        let sessions = cluster.read(&format!("{path}/sessions")).ok()?;
        sessions["password_logins"].as_u64()
    };
    let open_sessions = if let Some(present) = present {
        // The change may end the command's own login.
        let count = count_sessions();
        replace_password(&cluster, &path, &present, &new)?;
        count
    } else {
        let rule = "a reset takes manage_users, and is never for your own password or root's. For \
                    root, see `biplane recover root-password`";
        let body = json!({ "new_password": new });
        cluster
            .ask("PUT", &format!("{path}/password-reset"), &body)
            .map_err(|error| explain_managed(error, &user, rule))?;
        count_sessions()
    };
    let sessions = match open_sessions {
        Some(0) => "no session of the old password is open".to_owned(),
        Some(count) => format!(
            "the old password keeps up to {} open",
            words::counted(count, "session")
        ),
        // An older node does not count them.
        None => "any sessions of the old password stay open".to_owned(),
    };
    words::complain(format_args!(
        "{sessions}, and the user's access tokens stay valid; if that password has leaked, run \
         `biplane user end-access USER`"
    ));
    let json = json!({ "username": name, "changed": true, "open_sessions": open_sessions });
    args.common
        .show(&json, || format!("Changed the password of user {user}."));
    Ok(())
}

/// Whether the command has logged in as this user, with a credential that is valid now.
fn is_caller(cluster: &Cluster, user: &Value) -> bool {
    cluster
        .read("/users/me")
        .is_ok_and(|me| me["id"] == user["id"])
}

fn end_access(args: &DeleteArgs) -> Outcome<()> {
    let cluster = args.user.common.connect()?;
    let named = args.user.resolve(&cluster, Intent::DeleteOrGrant)?;
    let user = read(&cluster, &named)?;
    let name = user["username"].as_str().unwrap_or_default();
    let path = path_of(&user);
    let action = format!("end all sessions and delete all tokens of user {name:?}");
    args.consent.require_for(&cluster, &path, &user, &action)?;
    // This is asked first, because the command may end its own access.
    let older = cluster.nodes_without(|node| node.ends_user_access);
    let target = format!("{path}/end-access?created_at={}", user["created_at"]);
    let rule = "this takes manage_users, and only root may end the access of root";
    let ends_own_token = !cluster.has_password() && is_caller(&cluster, &user);
    match cluster.ask("PUT", &target, &Value::Null) {
        // This refuses the repeat after a lost answer, because the token has ended.
        Err(error) if ends_own_token && error.has_status(401) => {}
        ended => drop(ended.map_err(|error| explain_managed(error, &named, rule))?),
    }
    if !older.is_empty() {
        words::complain(format_args!(
            "the older nodes {older:?} still accept and refresh this user's HTTP tokens; \
             deactivate the user until they are upgraded, and then repeat this command"
        ));
    }
    let json = json!({ "username": name, "ended": true });
    args.user.common.show(&json, || {
        format!("Ended all sessions and deleted all tokens of user {name:?}. The password stays.")
    });
    Ok(())
}

fn delete(args: &DeleteArgs) -> Outcome<()> {
    let cluster = args.user.common.connect()?;
    let user = read(
        &cluster,
        &args.user.resolve(&cluster, Intent::DeleteOrGrant)?,
    )?;
    let name = user["username"].as_str().unwrap_or_default();
    let action = format!("delete user {name:?} with their tokens");
    args.consent
        .require_for(&cluster, &path_of(&user), &user, &action)?;
    // Users who have deleted themselves can no longer ask whether that has worked.
    let is_own = is_caller(&cluster, &user);
    cluster.delete_unless(&user, &path_of(&user), |error| {
        is_own && error.refuses_credential()
    })?;
    let json = json!({ "username": name, "deleted": true });
    args.user.common.show(&json, || {
        format!("Deleted user {name:?} with their tokens.")
    });
    Ok(())
}
