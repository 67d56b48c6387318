//! The keys that sign requests: fixed ones, or those that STS gives for a web identity.

use std::fs;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use parking_lot::Mutex;
use rusty_s3::Credentials;
use ureq::Agent;

use super::retry::{Answer, Retries, RetryPolicy, Trouble, field};
use super::settings::{Login, Role, Settings};
use crate::tools::store::StoreError;

/// Keys are used at least this long, so that a wrong clock does not renew them for each request.
const USE_MIN: Duration = Duration::from_secs(60);

pub(super) enum Identity {
    Fixed(Credentials),
    Assumed(Box<Session>),
}

pub(super) struct Session {
    role: Role,
    agent: Agent,
    retries: Retries,
    grant: Mutex<Option<Grant>>,
}

struct Grant {
    keys: Credentials,
    renew_at: Instant,
}

impl Identity {
    pub(super) fn new(settings: &Settings, timeout: Duration) -> Self {
        let role = match settings.login.clone() {
            Login::Keys(keys) => return Self::Fixed(keys),
            Login::WebIdentity(role) => role,
        };
        let retries = Retries::new(&role.endpoint, timeout);
        Self::Assumed(Box::new(Session {
            agent: (settings.authorities).agent(&role.endpoint, retries.silence()),
            role,
            retries,
            grant: Mutex::default(),
        }))
    }

    pub(super) fn keys(&self) -> Result<Credentials, StoreError> {
        let session = match self {
            Self::Fixed(keys) => return Ok(keys.clone()),
            Self::Assumed(session) => session,
        };
        // The other threads wait for the one that renews.
        let mut grant = session.grant.lock();
        let current = match grant.take() {
            Some(current) if Instant::now() < current.renew_at => current,
            _ => session.assume()?,
        };
        Ok(grant.insert(current).keys.clone())
    }

    /// Records that the store rejects these keys as expired. Returns whether other keys can be
    /// obtained.
    pub(super) fn expire(&self, keys: &Credentials) -> bool {
        let Self::Assumed(session) = self else {
            return false;
        };
        session.grant.lock().take_if(|grant| grant.keys == *keys);
        true
    }
}

impl Session {
    fn assume(&self) -> Result<Grant, StoreError> {
        let role = &self.role;
        // Kubernetes replaces the file before its token expires.
        let token = fs::read_to_string(&role.token_file).map_err(|error| {
            let path = role.token_file.display();
            StoreError::Setting(format!("AWS_WEB_IDENTITY_TOKEN_FILE: {path}: {error}"))
        })?;
        let form = [
            ("Action", "AssumeRoleWithWebIdentity"),
            ("Version", "2011-06-15"),
            ("RoleArn", &role.arn),
            ("RoleSessionName", &role.session),
            ("WebIdentityToken", token.trim()),
        ];
        let subject = format!("cannot assume the role {}", role.arn);
        self.retries.run(&subject, RetryPolicy::Full, || {
            let sent = self.agent.post(&role.endpoint).send_form(form);
            match self.retries.receive(sent)? {
                answer if answer.is_success() => Grant::read(&answer),
                answer => Err(answer.trouble()),
            }
        })
    }
}

impl Grant {
    fn read(answer: &Answer) -> Result<Self, Trouble> {
        let document = answer.document()?;
        let lacks = |name| Trouble::Lasting(format!("the answer has no {name}"));
        let text = |name| field(document.root(), name).ok_or_else(|| lacks(name));
        let expiry = text("Expiration")?.trim().parse::<Timestamp>();
        let expiry = expiry.map_err(|_| lacks("Expiration"))?;
        let seconds_left = expiry.as_second() - Timestamp::now().as_second();
        let half_life = Duration::from_secs(seconds_left.try_into().unwrap_or(0)) / 2;
        Ok(Self {
            keys: Credentials::new_with_token(
                text("AccessKeyId")?.trim(),
                text("SecretAccessKey")?.trim(),
                text("SessionToken")?.trim(),
            ),
            renew_at: Instant::now() + half_life.max(USE_MIN),
        })
    }
}
