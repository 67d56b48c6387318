//! What commands keep in the user's folder: the profiles of `biplane login`, and an address file
//! from each running `biplane dev`.

use std::fs;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{Address, OtherNodes, Outcome};
use crate::tools::files::{self, At as _, Lock, Owner};

/// The profile that is used where none is named or chosen.
pub(in crate::tools) const DEFAULT_PROFILE: &str = "default";
/// The file with the name that `biplane profile use` has chosen.
const IN_USE: &str = "profile-in-use";

/// The value of a variable that is set and not empty.
pub(in crate::tools) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn folder() -> Outcome<PathBuf> {
    let below = |name, path| Some(PathBuf::from(variable(name)?).join(path));
    variable("BIPLANE_HOME")
        .map(PathBuf::from)
        .or_else(|| below("XDG_CONFIG_HOME", "biplane"))
        .or_else(|| below("HOME", ".config/biplane"))
        .ok_or_else(|| "there is no folder for profiles: set BIPLANE_HOME or HOME".into())
}

/// A cluster, and a token for it.
#[derive(Serialize, Deserialize)]
pub(in crate::tools) struct Profile {
    #[serde(skip)]
    pub(in crate::tools) name: String,
    pub(in crate::tools) addresses: Vec<String>,
    pub(in crate::tools) cert_file: Option<PathBuf>,
    pub(in crate::tools) token: String,
    /// The name of a token that `biplane login` created, and so may delete.
    pub(in crate::tools) token_name: Option<String>,
    /// A profile that 0.6.0 or an older release has stored lacks this field.
    #[serde(default)]
    pub(in crate::tools) other_nodes: OtherNodes,
    /// The cluster's identity at the login. Builds up to 0.7.0 neither write nor read it.
    #[serde(default)]
    pub(in crate::tools) identity: Option<String>,
}

impl Profile {
    pub(in crate::tools) fn path(name: &str) -> Outcome<PathBuf> {
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
        if name.is_empty() || name.starts_with('.') || !name.chars().all(is_plain) {
            let rule = "has letters, digits, `-`, `_` and `.`, and no `.` at its start";
            return Err(format!("--profile {name:?}: a name {rule}").into());
        }
        Ok(folder()?.join(format!("profiles/{name}.json")))
    }

    pub(in crate::tools) fn load(name: &str) -> Outcome<Option<Self>> {
        let path = Self::path(name)?;
        let Some(bytes) = files::read(&path)? else {
            return Ok(None);
        };
        // The parser's message could quote the token.
        let profile = serde_json::from_slice::<Self>(&bytes).ok();
        match profile.filter(|it| !it.addresses.is_empty()) {
            Some(profile) => Ok(Some(Self {
                name: name.to_owned(),
                ..profile
            })),
            None => Err(format!("{} is no profile: delete it and log in", path.display()).into()),
        }
    }

    /// The profile of commands that name none.
    pub(in crate::tools) fn in_use() -> String {
        let chosen = folder()
            .ok()
            .and_then(|home| fs::read_to_string(home.join(IN_USE)).ok());
        chosen
            .as_deref()
            .map_or(DEFAULT_PROFILE, str::trim)
            .to_owned()
    }

    pub(in crate::tools) fn choose(name: &str) -> Outcome<()> {
        Ok(files::replace(&folder()?.join(IN_USE), name.as_bytes())?)
    }

    pub(in crate::tools) fn names() -> Outcome<Vec<String>> {
        let folder = folder()?.join("profiles");
        if !folder.exists() {
            return Ok(Vec::new());
        }
        let stem = |file: &String| file.strip_suffix(".json").map(str::to_owned);
        let mut names: Vec<String> = files::list(&folder)?.iter().filter_map(stem).collect();
        names.sort();
        Ok(names)
    }

    /// A home that cannot be read, as a service may have, is no reason to fail.
    pub(super) fn load_default() -> Outcome<Option<Self>> {
        let name = Self::in_use();
        match Self::path(&name) {
            Ok(path) if path.exists() => Self::load(&name),
            _ => Ok(None),
        }
    }

    /// Only the owner may read the file.
    pub(in crate::tools) fn save(&self) -> Outcome<PathBuf> {
        let path = Self::path(&self.name)?;
        files::create_dirs(files::parent(&path))?;
        let _lock = lock_folder_of(&path)?;
        self.write(&path, Owner::Process)?;
        Ok(path)
    }

    pub(in crate::tools) fn delete(&self) -> Outcome<()> {
        let path = Self::path(&self.name)?;
        let _lock = lock_folder_of(&path)?;
        Ok(fs::remove_file(&path).at(&path)?)
    }

    /// Stores the identity, unless another login has replaced `token` meanwhile.
    pub(super) fn add_identity(name: &str, token: &str, identity: &str) -> Outcome<()> {
        let path = Self::path(name)?;
        let _lock = lock_folder_of(&path)?;
        let Some(mut profile) = Self::load(name)?.filter(|it| it.token == token) else {
            return Ok(());
        };
        profile.identity = Some(identity.to_owned());
        profile.write(&path, Owner::of(&path)?)
    }

    fn write(&self, path: &Path, owner: Owner) -> Outcome<()> {
        let text = serde_json::to_vec_pretty(self).map_err(|error| error.to_string())?;
        Ok(owner.replace(path, &text)?)
    }
}

/// Lets one command at a time change the profiles, since any command may add an identity.
fn lock_folder_of(profile: &Path) -> Outcome<fs::File> {
    let path = files::parent(profile);
    let folder = fs::File::open(path).at(path)?;
    // NFS cannot lock a folder, and a home there must still work.
    let _ = folder.lock();
    Ok(folder)
}

/// The file that says where a `biplane dev` listens. It counts only while it is locked, so that no
/// command uses the addresses of a process that was killed.
pub(in crate::tools) struct DevAddressFile {
    path: PathBuf,
    _locked: fs::File,
}

impl DevAddressFile {
    pub(in crate::tools) fn leave(addresses: &[SocketAddr]) -> Outcome<Self> {
        let folder = folder()?.join("dev");
        files::create_dirs(&folder)?;
        let path = folder.join(addresses[0].port().to_string());
        let draft = path.with_extension(std::process::id().to_string());
        let mut file = files::create(&draft)?;
        file.lock().at(&draft)?;
        for address in addresses {
            writeln!(file, "{address}").at(&draft)?;
        }
        fs::rename(&draft, &path).at(&path)?;
        Ok(Self {
            path,
            _locked: file,
        })
    }

    /// The HTTP addresses of each running `biplane dev` of this user.
    pub(super) fn all() -> Vec<Vec<Address>> {
        let Ok(folder) = folder().map(|it| it.join("dev")) else {
            return Vec::new();
        };
        let read = |name: String| {
            let path = folder.join(name.parse::<u16>().ok()?.to_string());
            Lock::shared(&path).ok()?.is_none().then_some(())?;
            let text = fs::read_to_string(path).ok()?;
            let addresses: Vec<Address> = text.lines().flat_map(str::parse).collect();
            (!addresses.is_empty()).then_some(addresses)
        };
        let names = files::list(&folder).unwrap_or_default();
        names.into_iter().filter_map(read).collect()
    }
}

impl Drop for DevAddressFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}
