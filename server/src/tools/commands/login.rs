//! `biplane login` and `biplane logout`: a profile holds addresses and a token, never a password.

use clap::Args;
use serde_json::json;

use super::{Common, token, values};
use crate::tools::connect::home::{DEFAULT_PROFILE, Profile};
use crate::tools::connect::{Access, Cluster, Credential, Outcome, Settings, random_text};
use crate::tools::files::At as _;
use crate::tools::{terminal, words};

#[derive(Args)]
pub(in crate::tools) struct LoginArgs {
    /// How long the token lasts, such as 12h or forever
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = values::duration)]
    expiry: u64,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
pub(in crate::tools) struct LogoutArgs {
    /// The profile [env: BIPLANE_PROFILE] [default: the one in use]
    #[arg(long)]
    profile: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(in crate::tools) fn log_in(args: &LoginArgs) -> Outcome<()> {
    let named = args.common.access.profile_name();
    // A login to another cluster must not replace the profile that happens to be in use.
    let name = named.clone().unwrap_or_else(|| {
        if args.common.access.names_address() {
            DEFAULT_PROFILE.to_owned()
        } else {
            Profile::in_use()
        }
    });
    Profile::path(&name)?;
    // A file that is no profile is replaced.
    let earlier = Profile::load(&name).ok().flatten();
    let cluster = Cluster::connect_with(args.common.access.login_settings(earlier.as_ref())?)?;
    let (settings, user) = (cluster.settings(), cluster.read("/users/me")?);
    let cert_file = settings
        .cert_file
        .as_ref()
        .map(|it| std::path::absolute(it).at(it));
    let cert_file = cert_file.transpose()?;
    let other_nodes = cluster.other_nodes();
    let (token, token_name) = match &settings.credential {
        Credential::Token(token) => (token.clone(), None),
        Credential::Password { .. } => {
            let token_name = format!("login-{}", random_text::<6>()?);
            (
                token::create(&cluster, &token_name, args.expiry)?,
                Some(token_name),
            )
        }
    };
    let profile = Profile {
        name: name.clone(),
        identity: cluster.list().identity.clone(),
        addresses: settings.addresses.iter().map(ToString::to_string).collect(),
        cert_file,
        token,
        token_name,
        other_nodes,
    };
    let path = profile.save().inspect_err(|_| drop(revoke(&profile)))?;
    if named.is_none() && name != Profile::in_use() {
        Profile::choose(&name)?;
    }
    let replaced = earlier.filter(|it| it.token != profile.token);
    let deleted_token = replaced.and_then(|earlier| {
        revoke(&earlier).map_err(words::complain).ok()?;
        earlier.token_name
    });
    let (cluster, username) = (
        &cluster.list().cluster,
        user["username"].as_str().unwrap_or("?"),
    );
    let json = json!({
        "profile": name, "path": path.to_string_lossy(), "cluster": cluster, "username": username,
        "addresses": profile.addresses, "other_nodes": profile.other_nodes.addresses,
        "deleted_token": deleted_token,
    });
    args.common.show(&json, || {
        let mut text = format!(
            "Logged in to cluster {cluster:?} as {username:?}. Profile {name:?} is in {path:?}."
        );
        if !profile.other_nodes.addresses.is_empty() {
            let others = profile.other_nodes.addresses.join(", ");
            text.push_str(&format!("\nIf its address fails, commands try {others}."));
        }
        if let Some(token) = &deleted_token {
            text.push_str(&format!(
                "\nThe token {token:?} of its earlier login is deleted."
            ));
        }
        text
    });
    Ok(())
}

/// Deletes the token of a profile, if a login created it.
fn revoke(profile: &Profile) -> Outcome<()> {
    let Some(name) = &profile.token_name else {
        return Ok(());
    };
    let cluster = Settings::of_profile(profile).and_then(Cluster::connect_with);
    match cluster.and_then(|cluster| token::delete(&cluster, name)) {
        // It has expired, or was deleted.
        Err(error) if error.has_status(401) => Ok(()),
        Err(error) => Err(format!("token {name:?} stays valid: {error}").into()),
        Ok(()) => Ok(()),
    }
}

pub(in crate::tools) fn log_out(args: &LogoutArgs) -> Outcome<()> {
    let access = Access {
        profile: args.profile.clone(),
        ..Access::default()
    };
    let name = access.profile_name().unwrap_or_else(Profile::in_use);
    let profile = Profile::load(&name)?.ok_or_else(|| format!("there is no profile {name:?}"))?;
    profile.delete()?;
    revoke(&profile).map_err(|error| format!("the profile is deleted, but {error}"))?;
    if args.json {
        println!(
            "{}",
            terminal::json(&json!({ "profile": name, "deleted": true }))
        )
    } else {
        let token = profile
            .token_name
            .map(|token| format!(" and its token {token:?}"));
        println!("Deleted profile {name:?}{}.", token.unwrap_or_default())
    }
    Ok(())
}
