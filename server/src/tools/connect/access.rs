//! Which cluster a command means, and who asks: from flags, variables, either a running `biplane
//! dev` or a profile, or a prompt, in this order.

use std::path::PathBuf;

use biplane_wire::request::{LoginPassword, LoginToken};
use biplane_wire::{Codec as _, Name, Text8, Text32};

use super::address::Scheme;
use super::home::{DevAddressFile, Profile, variable};
use super::stored_login::StoredLogin;
use super::{Address, ClearText, Error, OtherNodes, Outcome};
use crate::config::is_loopback;
use crate::tools::terminal;

const HEADING: &str = "Connection";
/// User and password of `biplane dev`.
const DEV_LOGIN: &str = "iggy";

// A doc comment would become the help of each command that has these. The variables are not
// clap's to read, because `--profile` overrules them.
#[derive(Clone, Default, clap::Args)]
pub(in crate::tools) struct Access {
    /// HTTP address or URL of any node; several with commas. Without TLS, another host needs
    /// http:// [env: BIPLANE_ADDRESS] [default: a
    /// running `biplane dev` or the profile in use, else 127.0.0.1:3000]
    #[arg(long, value_delimiter = ',', help_heading = HEADING)]
    pub(in crate::tools) address: Vec<Address>,
    /// A profile of `biplane login`; the variables then do not count [env: BIPLANE_PROFILE]
    #[arg(long, help_heading = HEADING)]
    pub(in crate::tools) profile: Option<String>,
    /// User name [env: BIPLANE_USERNAME]
    #[arg(long, help_heading = HEADING)]
    pub(in crate::tools) username: Option<String>,
    /// Its password; better typed at the prompt than shown in the list of processes [env:
    /// BIPLANE_PASSWORD]
    #[arg(long, help_heading = HEADING)]
    pub(in crate::tools) password: Option<String>,
    /// A personal access token, in place of user and password [env: BIPLANE_TOKEN]
    #[arg(long, help_heading = HEADING)]
    pub(in crate::tools) token: Option<String>,
    /// Use TLS, and trust the CAs or node certificates in this PEM file; without it, https://
    /// trusts the CAs of this machine
    #[arg(long, help_heading = HEADING)]
    pub(in crate::tools) cert_file: Option<PathBuf>,
}

#[derive(Clone)]
pub(in crate::tools) enum Credential {
    Token(String),
    Password { username: String, password: String },
}

impl Credential {
    /// Returns the end of a login's body in the client protocol.
    pub(in crate::tools) fn encode(&self) -> Outcome<Vec<u8>> {
        let context = Text32("");
        let encoded = match self {
            Self::Token(token) => Text8::new(token)
                .ok()
                .map(|token| LoginToken { token, context }.encode()),
            Self::Password { username, password } => {
                let pair = Name::new(username).ok().zip(Text8::new(password).ok());
                pair.map(|(username, password)| {
                    LoginPassword {
                        username,
                        password,
                        context,
                    }
                    .encode()
                })
            }
        };
        encoded.ok_or_else(|| "messages need a password or a personal access token".into())
    }
}

/// All that is needed to reach a cluster.
#[derive(Clone)]
pub(in crate::tools) struct Settings {
    /// At least one.
    pub(in crate::tools) addresses: Vec<Address>,
    pub(in crate::tools) cert_file: Option<PathBuf>,
    pub(in crate::tools) credential: Credential,
    /// The other nodes that the profile remembers, if `addresses` come from the profile too.
    pub(super) other_nodes: OtherNodes,
    /// The cluster is a running `biplane dev`, whose nodes may not listen yet.
    pub(super) is_dev: bool,
    /// Present if the token is that of a profile.
    pub(super) stored_login: Option<StoredLogin>,
    pub(super) clear_text: ClearText,
}

impl Access {
    pub(in crate::tools) fn profile_name(&self) -> Option<String> {
        self.profile.clone().or_else(|| variable("BIPLANE_PROFILE"))
    }

    pub(in crate::tools) fn names_address(&self) -> bool {
        !self.address.is_empty() || variable("BIPLANE_ADDRESS").is_some()
    }

    pub(in crate::tools) fn settings(&self) -> Outcome<Settings> {
        let Some(name) = self.profile_name() else {
            return self.clone().with_variables()?.resolve(Kept::Default);
        };
        let missing =
            || format!("there is no profile {name:?}: `biplane login --profile` makes it");
        let profile = Profile::load(&name)?.ok_or_else(missing)?;
        match self.profile {
            Some(_) => self.clone().resolve(Kept::Named(profile)),
            None => {
                let access = self.clone().with_variables()?;
                // Two variables that disagree must not send a token to another cluster.
                let known = parsed(&profile.addresses)?;
                if self.address.is_empty() && !is_among(&access.address, &known) {
                    return Err("BIPLANE_ADDRESS is not in BIPLANE_PROFILE; unset one".into());
                }
                access.resolve(Kept::Named(profile))
            }
        }
    }

    /// For a new login, which takes no token from a profile but may take its addresses.
    pub(in crate::tools) fn login_settings(&self, earlier: Option<&Profile>) -> Outcome<Settings> {
        let mut access = self.clone().with_variables()?;
        let has_addresses = earlier.is_some() || !self.address.is_empty();
        if self.profile.is_some() && has_addresses && variable("BIPLANE_ADDRESS").is_some() {
            let meant = match earlier {
                Some(profile) if self.address.is_empty() => parsed(&profile.addresses)?,
                _ => self.address.clone(),
            };
            // Credentials in variables belong to the cluster that the variables name.
            if !is_among(&Self::default().with_variables()?.address, &meant) {
                access = self.clone();
            }
            access.address.clone_from(&self.address);
        }
        let Some(profile) = earlier.filter(|_| access.address.is_empty()) else {
            return access.resolve(Kept::Nothing);
        };
        access.address = parsed(&profile.addresses)?;
        access.cert_file = access.cert_file.or_else(|| profile.cert_file.clone());
        Ok(Settings {
            other_nodes: profile.other_nodes.clone(),
            clear_text: clear_text(&access.address, &access.address),
            ..access.resolve(Kept::Nothing)?
        })
    }

    fn with_variables(mut self) -> Outcome<Self> {
        if let Some(list) = variable("BIPLANE_ADDRESS").filter(|_| self.address.is_empty()) {
            let texts = list.split([',', ' ']).filter(|text| !text.is_empty());
            let addresses = texts.map(str::parse).collect::<Result<_, String>>();
            self.address = addresses.map_err(|why| format!("BIPLANE_ADDRESS: {why}"))?;
        }
        let has_login_flag = self.username.is_some() || self.password.is_some();
        self.username = self.username.or_else(|| variable("BIPLANE_USERNAME"));
        self.password = self.password.or_else(|| variable("BIPLANE_PASSWORD"));
        if !has_login_flag || self.username.is_none() {
            self.token = self.token.or_else(|| variable("BIPLANE_TOKEN"));
        }
        Ok(self)
    }

    fn resolve(mut self, kept: Kept) -> Outcome<Settings> {
        let devs = DevAddressFile::all();
        if self.address.is_empty() && !matches!(kept, Kept::Named(_)) {
            self.address = only_dev(&devs)?;
            if matches!(kept, Kept::Default) && !self.address.is_empty() {
                refuse_profile_of_other_cluster(&self.address)?;
            }
        }
        let profile = match kept {
            Kept::Named(profile) => Some(profile),
            Kept::Default if !devs.iter().any(|dev| self.is_within(dev)) => {
                // A profile's token is sent only to the addresses that it was made for.
                let fits = |it: &Profile| {
                    parsed(&it.addresses).is_ok_and(|known| is_among(&self.address, &known))
                };
                Profile::load_default()?.filter(fits)
            }
            Kept::Default | Kept::Nothing => None,
        };
        let takes_its_token = self.username.is_none() && self.token.is_none();
        let stored_login = profile
            .as_ref()
            .filter(|_| takes_its_token)
            .map(StoredLogin::of);
        let mut stored = Vec::new();
        let mut other_nodes = OtherNodes::default();
        if let Some(profile) = profile {
            if self.address.is_empty() {
                other_nodes.clone_from(&profile.other_nodes);
            }
            stored = parsed(&profile.addresses)?;
            self.complete_from(profile)?;
        }
        if self.address.is_empty() {
            self.address.push(Address::local());
        }
        let is_dev = devs.iter().any(|dev| self.is_within(dev));
        Ok(Settings {
            credential: self.credential(is_dev)?,
            clear_text: clear_text(&self.address, &stored),
            addresses: self.address,
            cert_file: self.cert_file,
            other_nodes,
            is_dev,
            stored_login,
        })
    }

    fn is_within(&self, known: &[Address]) -> bool {
        !self.address.is_empty() && is_among(&self.address, known)
    }

    fn complete_from(&mut self, profile: Profile) -> Outcome<()> {
        let known = parsed(&profile.addresses)?;
        // An address without a scheme must not cause a token for HTTPS to be sent in the clear.
        for address in &mut self.address {
            address.scheme = address.scheme.or(known[0].scheme);
        }
        if self.address.is_empty() {
            self.address = known;
        }
        self.cert_file = self.cert_file.take().or(profile.cert_file);
        if self.username.is_none() && self.token.is_none() {
            self.token = Some(profile.token);
        }
        Ok(())
    }

    /// A token wins over user and password.
    fn credential(&self, is_dev: bool) -> Outcome<Credential> {
        let token = self.token.as_deref().map(str::trim);
        if let Some(token) = token.filter(|token| !token.is_empty()) {
            return Ok(Credential::Token(token.to_owned()));
        }
        let username = match &self.username {
            Some(username) => username.clone(),
            None if is_dev => DEV_LOGIN.to_owned(),
            None => {
                let prompt = format!("User at {}: ", self.address[0]);
                terminal::ask(&prompt).ok_or(Error::NoCredential)?
            }
        };
        let password = match &self.password {
            Some(password) => password.clone(),
            None if is_dev && username == DEV_LOGIN => DEV_LOGIN.to_owned(),
            None => {
                let prompt = format!("Cluster at {}. Password of {username}: ", self.address[0]);
                terminal::ask_secret(&prompt).ok_or(Error::NoCredential)?
            }
        };
        Ok(Credential::Password { username, password })
    }
}

/// Which profile may fill in what is missing.
enum Kept {
    Named(Profile),
    Default,
    Nothing,
}

fn parsed(texts: &[String]) -> Outcome<Vec<Address>> {
    let addresses = texts.iter().map(|text| text.parse::<Address>());
    let addresses = addresses.collect::<Result<_, _>>();
    Ok(addresses.map_err(|why| format!("an address of the profile: {why}"))?)
}

fn is_among(given: &[Address], known: &[Address]) -> bool {
    given
        .iter()
        .all(|address| known.iter().any(|it| it.is_at(address)))
}

/// A user agrees to clear text by typing `http://`, or has done so by a login at another host,
/// whose addresses are `stored` in a profile.
fn clear_text(given: &[Address], stored: &[Address]) -> ClearText {
    let is_typed = given.iter().any(|it| it.scheme == Some(Scheme::Http));
    let is_stored = is_among(given, stored) && stored.iter().any(|it| !is_loopback(&it.host));
    ClearText::new(is_typed || is_stored)
}

/// The addresses of the one running `biplane dev`, or none.
fn only_dev(devs: &[Vec<Address>]) -> Outcome<Vec<Address>> {
    if devs.len() > 1 {
        let firsts: Vec<String> = devs.iter().map(|dev| dev[0].to_string()).collect();
        let choice = firsts.join(" or ");
        return Err(format!("several `biplane dev` are running: pass --address {choice}").into());
    }
    Ok(devs.concat())
}

/// Fails if the profile in use does not lead to `dev`, since either may have been forgotten.
fn refuse_profile_of_other_cluster(dev: &[Address]) -> Outcome<()> {
    match Profile::load_default()? {
        Some(profile) if !is_among(&parsed(&profile.addresses)?, dev) => {
            let name = Profile::in_use();
            Err(format!(
                "`biplane dev` is running, and profile {name:?} is in use: pass --address {} for \
                 `biplane dev`, or --profile {name}",
                dev[0]
            )
            .into())
        }
        _ => Ok(()),
    }
}

impl Settings {
    pub(in crate::tools) fn of_profile(profile: &Profile) -> Outcome<Self> {
        let addresses = parsed(&profile.addresses)?;
        Ok(Self {
            clear_text: clear_text(&addresses, &addresses),
            addresses,
            cert_file: profile.cert_file.clone(),
            credential: Credential::Token(profile.token.clone()),
            other_nodes: profile.other_nodes.clone(),
            is_dev: false,
            stored_login: Some(StoredLogin::of(profile)),
        })
    }

    /// The credential for the source of a copy, which has variables of its own.
    pub(in crate::tools) fn source_credential() -> Outcome<Credential> {
        let [token, username, password] =
            ["TOKEN", "USERNAME", "PASSWORD"].map(|it| variable(&format!("BIPLANE_FROM_{it}")));
        match (token, username, password) {
            (Some(token), ..) => Ok(Credential::Token(token.trim().to_owned())),
            (None, Some(username), Some(password)) => {
                Ok(Credential::Password { username, password })
            }
            _ => Err(
                "credentials are missing: set BIPLANE_FROM_TOKEN, or BIPLANE_FROM_USERNAME and \
                      BIPLANE_FROM_PASSWORD"
                    .into(),
            ),
        }
    }

    /// For the source of a copy at these addresses.
    pub(in crate::tools) fn of_source(
        addresses: Vec<Address>,
        cert_file: Option<PathBuf>,
    ) -> Outcome<Self> {
        Ok(Self {
            clear_text: clear_text(&addresses, &[]),
            addresses,
            cert_file,
            credential: Self::source_credential()?,
            other_nodes: OtherNodes::default(),
            is_dev: false,
            stored_login: None,
        })
    }

    /// Whether HTTP has TLS. `http://` with a certificate means that only TCP has it.
    pub(super) fn has_tls(&self) -> Outcome<bool> {
        let has = |scheme| self.addresses.iter().any(|it| it.scheme == Some(scheme));
        match (has(Scheme::Http), has(Scheme::Https)) {
            (true, true) => Err("--address mixes http:// and https://; use one of them".into()),
            (is_plain, is_secure) => Ok(is_secure || !is_plain && self.cert_file.is_some()),
        }
    }
}
