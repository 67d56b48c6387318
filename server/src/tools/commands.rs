//! The commands of an application developer: messages, topics, groups, users and logins.

pub(super) mod apply;
mod checkpoint_group;
pub(super) mod consume;
mod copied;
mod distance;
pub(super) mod group;
mod list;
pub(super) mod login;
mod members;
pub(super) mod produce;
pub(super) mod profile;
pub(super) mod release;
mod rights;
pub(super) mod stream;
pub(super) mod token;
pub(super) mod topic;
mod topic_address;
pub(super) mod user;
mod values;

use clap::Args;
use serde_json::Value;

use super::connect::{Access, Cluster, Outcome};
use super::terminal;

// What each of these commands takes. A doc comment would become their help.
#[derive(Args)]
pub(super) struct Common {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    access: Access,
}

impl Common {
    fn connect(&self) -> Outcome<Cluster> {
        Cluster::connect(&self.access)
    }

    /// Prints a result for programs or for people. Names in `text` must be escaped already.
    fn show(&self, json: &Value, text: impl FnOnce() -> String) {
        if self.json {
            println!("{}", terminal::json(json))
        } else {
            println!("{}", text().trim_end())
        }
    }
}
