//! `biplane profile`: the profiles of `biplane login`, and which of them is in use.

use clap::Subcommand;
use serde_json::{Value, json};

use crate::tools::connect::Outcome;
use crate::tools::connect::home::Profile;
use crate::tools::status::table::{items, word};
use crate::tools::status::usage::table;
use crate::tools::{terminal, words};

#[derive(Subcommand)]
pub(in crate::tools) enum ProfileCommand {
    /// List the profiles, without their tokens
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Choose the profile of commands that name no cluster
    Use {
        /// The profile
        name: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

pub(in crate::tools) fn run(command: ProfileCommand) -> Outcome<()> {
    match command {
        ProfileCommand::List { json: true } => {
            println!("{}", terminal::json(&json!({ "profiles": rows()? })))
        }
        ProfileCommand::List { json: false } => {
            let mut rows = rows()?;
            for row in &mut rows {
                row["addresses"] = Vec::from_iter(items(&row["addresses"]).map(word))
                    .join(",")
                    .into();
            }
            print!("{}", table(&["profile", "in_use", "addresses"], &rows));
        }
        ProfileCommand::Use { name, json } => {
            Profile::load(&name)?.ok_or_else(|| format!("there is no profile {name:?}"))?;
            Profile::choose(&name)?;
            if json {
                println!("{}", terminal::json(&json!({ "profile": name })))
            } else {
                println!("Using {name:?}. BIPLANE_ADDRESS and BIPLANE_PROFILE go first.")
            }
        }
    }
    Ok(())
}

/// Returns one row per profile. An unreadable profile is reported and skipped.
fn rows() -> Outcome<Vec<Value>> {
    let in_use = Profile::in_use();
    let row = |name: String| {
        let profile = Profile::load(&name).map_err(words::complain).ok()??;
        Some(json!({
            "profile": name, "in_use": name == in_use, "addresses": profile.addresses,
            "other_nodes": profile.other_nodes.addresses,
        }))
    };
    Ok(Profile::names()?.into_iter().filter_map(row).collect())
}
