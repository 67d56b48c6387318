//! One request for temporary keys: to STS for a web identity, or to the credentials endpoint of a
//! container, such as the agent of EKS Pod Identity.

use std::fs;
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use rusty_s3::Credentials;
use serde_json::Value;
use ureq::Agent;
use ureq::http::HeaderValue;

use super::retry::{Answer, AttemptError, MESSAGE_LETTERS_MAX, Retries, field};
use super::settings::{Authorities, Container, ContainerToken, Role, Source};

/// The codes with which STS asks for another attempt with a fresh token. It also answers the first
/// when it could not fetch the identity provider's keys.
const TOKEN_REFUSALS: [&str; 2] = ["InvalidIdentityToken", "ExpiredTokenException"];

pub(super) struct Issuer {
    source: Source,
    agent: Agent,
    /// Used only to read answers. The request to the store does the retrying.
    retries: Retries,
}

pub(super) struct Issued {
    pub(super) keys: Credentials,
    pub(super) expiry: Timestamp,
}

impl Issuer {
    pub(super) fn new(source: Source, authorities: &Authorities, timeout: Duration) -> Self {
        let (server, is_direct) = match &source {
            Source::WebIdentity(role) => (&role.endpoint, false),
            // A proxy would read the token and the keys, and cannot reach this host's agent.
            Source::Container(it) => (&it.origin, it.origin.starts_with("http:")),
        };
        let retries = Retries::new(server, timeout);
        let agent = if is_direct {
            authorities.agent_without_proxy(server, retries.silence())
        } else {
            authorities.agent(server, retries.silence())
        };
        Self {
            source,
            agent,
            retries,
        }
    }

    pub(super) fn ask(&self) -> Result<Issued, AttemptError> {
        match &self.source {
            Source::WebIdentity(role) => self.assume(role),
            Source::Container(container) => self.fetch(container),
        }
    }

    /// What a failure of [`Self::ask`] means for the request to the store that needs the keys.
    pub(super) fn explain(&self, trouble: &AttemptError) -> AttemptError {
        let text = match &self.source {
            Source::WebIdentity(role) => format!("cannot assume the role {}: {trouble}", role.arn),
            Source::Container(_) => {
                format!("cannot get keys from AWS_CONTAINER_CREDENTIALS_FULL_URI: {trouble}")
            }
        };
        match trouble {
            // A quota of the issuer does not mean that the bucket is full.
            AttemptError::Transient(_) | AttemptError::Full(_) => AttemptError::Transient(text),
            AttemptError::Unreachable(_) => AttemptError::Unreachable(text),
            AttemptError::MaybeTransient(_) => AttemptError::MaybeTransient(text),
            AttemptError::Permanent(_) | AttemptError::Other(_) => AttemptError::Permanent(text),
        }
    }

    fn assume(&self, role: &Role) -> Result<Issued, AttemptError> {
        let token = read_token("AWS_WEB_IDENTITY_TOKEN_FILE", &role.token_file)?;
        let form = [
            ("Action", "AssumeRoleWithWebIdentity"),
            ("Version", "2011-06-15"),
            ("RoleArn", &role.arn),
            ("RoleSessionName", &role.session),
            ("WebIdentityToken", &token),
        ];
        let sent = self.agent.post(&role.endpoint).send_form(form);
        let answer = self.retries.receive(sent)?;
        if !answer.is_success() {
            let is_of_token = TOKEN_REFUSALS.contains(&answer.detail("Code").as_str());
            return Err(match answer.trouble() {
                AttemptError::Permanent(why) if is_of_token => AttemptError::MaybeTransient(why),
                other => other,
            });
        }
        let document = answer.document()?;
        Issued::read("SessionToken", |name| field(document.root(), name))
    }

    fn fetch(&self, container: &Container) -> Result<Issued, AttemptError> {
        let token = match &container.token {
            Some(ContainerToken::File(path)) => {
                Some(read_token("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", path)?)
            }
            Some(ContainerToken::Text(token)) => Some(token.clone()),
            None => None,
        };
        let mut request = self.agent.get(&container.url);
        if let Some(token) = &token {
            let why = "the authorization token has a line break or another control character";
            let value =
                HeaderValue::from_str(token).map_err(|_| AttemptError::Permanent(why.into()))?;
            request = request.header("authorization", value);
        }
        let sent = request.header("accept", "application/json").call();
        let answer = self.retries.receive(sent)?;
        if answer.status != 200 {
            return Err(refusal(&answer, token.as_deref()));
        }
        // It may have been cut, or the URL may be that of something else.
        let document: Value = serde_json::from_slice(&answer.body).map_err(|error| {
            AttemptError::MaybeTransient(format!("the answer is not JSON: {error}"))
        })?;
        Issued::read("Token", |name| document[name].as_str())
    }
}

impl Issued {
    /// The two kinds of issuer name the fields alike, except for the session token.
    fn read<'a>(
        token: &str,
        field: impl Fn(&str) -> Option<&'a str>,
    ) -> Result<Self, AttemptError> {
        let lacks = |name: &str| AttemptError::Permanent(format!("the answer has no {name}"));
        let text = |name: &str| {
            let found = field(name).map(str::trim).filter(|it| !it.is_empty());
            found.ok_or_else(|| lacks(name))
        };
        let (key, secret) = (text("AccessKeyId")?, text("SecretAccessKey")?);
        Ok(Self {
            keys: Credentials::new_with_token(key, secret, text(token)?),
            expiry: text("Expiration")?
                .parse()
                .map_err(|_| lacks("Expiration"))?,
        })
    }
}

/// Reads the file for each attempt, because Kubernetes replaces it before its token expires. A file
/// that has worked before is waited for, like a server.
fn read_token(variable: &str, path: &Path) -> Result<String, AttemptError> {
    let why = match fs::read_to_string(path) {
        Ok(text) if text.trim().is_empty() => "the file is empty".to_owned(),
        Ok(text) => return Ok(text.trim().to_owned()),
        Err(error) => error.to_string(),
    };
    let path = path.display();
    Err(AttemptError::Unreachable(format!(
        "{variable}: {path}: {why}"
    )))
}

/// A container's endpoint gives its reason as plain text or as JSON, in no fixed form.
fn refusal(answer: &Answer, token: Option<&str>) -> AttemptError {
    let mut text = format!("the server answers {}", answer.status);
    // Another status of success may come with keys.
    if answer.status >= 400 && !answer.body.trim_ascii().is_empty() {
        let mut reason = String::from_utf8_lossy(answer.body.trim_ascii()).into_owned();
        if let Some(token) = token {
            reason = reason.replace(token, "TOKEN");
        }
        text += ", ";
        text.extend(reason.chars().take(MESSAGE_LETTERS_MAX));
    }
    match answer.status {
        408 | 429 | 500 | 502..=504 => AttemptError::Transient(text),
        // The token was refused, and the file may soon have a newer one.
        400 | 401 => AttemptError::MaybeTransient(text),
        _ => AttemptError::Permanent(text),
    }
}
