//! `biplane token`: the personal access tokens of the user who asks.

use biplane_wire::ErrorCode;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::place::segment;
use super::{Common, values};
use crate::tools::connect::{Cluster, Outcome};
use crate::tools::status::table::{items, word};
use crate::tools::status::usage::table;
use crate::tools::terminal::Consent;
use crate::tools::words;

const TOKENS: &str = "/personal-access-tokens";

#[derive(Subcommand)]
pub(super) enum TokenCommand {
    /// Print a new token. For one with fewer rights, see `biplane user create --with-token`
    Create(CreateArgs),
    /// List your tokens
    List(Common),
    /// Delete one of your tokens
    Delete(DeleteArgs),
}

#[derive(Args)]
pub(super) struct CreateArgs {
    /// Its name, of 3 to 30 bytes
    #[arg(value_parser = token_name)]
    name: String,
    /// How long it lasts, such as 90d
    #[arg(long, value_name = "TIME", default_value = "forever", value_parser = values::duration)]
    expiry: u64,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
pub(super) struct DeleteArgs {
    /// Its name
    #[arg(value_parser = values::name)]
    name: String,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    common: Common,
}

fn token_name(text: &str) -> Result<String, String> {
    match text.len() {
        3..=30 => Ok(text.to_owned()),
        _ => Err("the name of a token has 3 to 30 bytes".to_owned()),
    }
}

/// `expiry` is in microseconds.
pub(super) fn create(cluster: &Cluster, name: &str, expiry: u64) -> Outcome<String> {
    match cluster.ask("POST", TOKENS, &json!({ "name": name, "expiry": expiry })) {
        Err(error) if error.code() == Some(ErrorCode::PersonalAccessTokenAlreadyExists) => Err(
            format!("you have a token {name:?} already; delete it, or take another name").into(),
        ),
        answer => Ok(word(&answer?["token"])),
    }
}

pub(super) fn delete(cluster: &Cluster, name: &str) -> Outcome<()> {
    let target = format!("{TOKENS}/{}", segment(name));
    cluster.ask("DELETE", &target, &Value::Null).map(drop)
}

pub(super) fn run(command: TokenCommand) -> Outcome<()> {
    match command {
        TokenCommand::Create(CreateArgs {
            name,
            expiry,
            common,
        }) => {
            let token = create(&common.connect()?, &name, expiry)?;
            common.show(&json!({ "name": name, "token": token }), || token.clone());
        }
        TokenCommand::List(common) => {
            let tokens = common.connect()?.read(TOKENS)?;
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
            common,
        }) => {
            let cluster = common.connect()?;
            if !items(&cluster.read(TOKENS)?).any(|token| token["name"] == name) {
                return Err(format!("you have no token {name:?}; see `biplane token list`").into());
            }
            consent.require(&cluster, &format!("delete token {name:?}"))?;
            delete(&cluster, &name)?;
            let json = json!({ "name": name, "deleted": true });
            common.show(&json, || format!("Deleted token {name:?}."));
        }
    }
    Ok(())
}
