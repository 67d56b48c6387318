//! How the commands that ask a cluster over HTTP prove who they are.

use std::path::PathBuf;

// A doc comment would become the help of each command that has these.
#[derive(clap::Args)]
pub(super) struct Login {
    /// User name
    #[arg(long, env = "BIPLANE_USERNAME")]
    pub(super) username: Option<String>,
    /// Its password; better in the environment than in the list of processes
    #[arg(long, env = "BIPLANE_PASSWORD", hide_env_values = true)]
    pub(super) password: Option<String>,
    /// A personal access token, in place of user and password
    #[arg(long, env = "BIPLANE_TOKEN", hide_env_values = true)]
    pub(super) token: Option<String>,
    /// Use TLS, and trust the CAs or node certificates in this PEM file
    #[arg(long)]
    pub(super) cert_file: Option<PathBuf>,
}

pub(super) enum Credential {
    Token(String),
    /// The body of a login.
    Password(String),
}

impl Credential {
    /// A token wins over user and password.
    pub(super) fn of(
        token: Option<&str>,
        username: &Option<String>,
        password: &Option<String>,
    ) -> Option<Self> {
        if let Some(token) = token.map(str::trim).filter(|it| !it.is_empty()) {
            return Some(Self::Token(token.to_owned()));
        }
        let (username, password) = (username.as_ref()?, password.as_ref()?);
        let body = serde_json::json!({ "username": username, "password": password });
        Some(Self::Password(body.to_string()))
    }
}
