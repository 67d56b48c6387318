//! `biplane recover`: the decisions that a cluster cannot safely take by itself.
//!
//! The commands work on the data folder of a stopped node, because a cluster that needs them may
//! accept no login. They only leave markers; the planes act on those at the next start.

mod adopt;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use biplane_journal::{Identity, decode_superblock};
use biplane_metadata_plane::state::users::{ROOT_USER_ID, UserStatus};
use biplane_wire::GroupId;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::connect::random_text;
use super::files::{FileError, partition_folder};
use super::source::{Foreign, Severity, Source, SourceError};
use super::terminal::{self, Format};
use crate::config::{Config, ConfigError, Variables, read_file};
use crate::core::boot::operator_commands::parse_group;
use crate::core::boot::{self, Order, OrderKind};
use crate::core::monitor::group_number;
use crate::core::root_password_reset::RootPasswordReset;
use crate::driver::node::passwords;
use crate::driver::storage::boot_folder::BootFolder;
use crate::driver::storage::compression::names::plain_name;
use crate::driver::storage::file_disk::{DataFolder, FileView, FolderError};

#[derive(Debug, Subcommand)]
pub(super) enum Action {
    /// Mark a data folder that was restored from a copy: the node neither votes nor leads until it
    /// has caught up with the others
    Rejoin(Location),
    /// At its next start, make this node lead groups that lost their quorum, with the data it has.
    /// Acknowledged writes may be lost
    ForceLead {
        /// `metadata`, or STREAM/TOPIC/PARTITION by number; without it, every group that finds no
        /// primary
        #[arg(value_parser = parse_group)]
        group: Option<GroupId>,
        #[command(flatten)]
        location: Location,
    },
    /// Make this node take over partition directories from a restored node
    Adopt(adopt::AdoptArgs),
    /// At its next start, make this node give up the damaged messages that no connected replica
    /// can repair. Those messages are lost, and polls skip their offsets
    AcceptDamage {
        /// STREAM/TOPIC/PARTITION by number, as `biplane status` and `biplane verify` print it;
        /// without any, every partition
        #[arg(value_parser = parse_partition)]
        partitions: Vec<GroupId>,
        #[command(flatten)]
        location: Location,
    },
    /// Replace root's password, and print the new one. After its next start this node takes the
    /// lead and commits the change, unless root's password has changed meanwhile. A deactivated
    /// root is activated, and its sessions and tokens are deleted
    RootPassword {
        /// Take the password from the first line of standard input
        #[arg(long)]
        password_stdin: bool,
        #[command(flatten)]
        location: Location,
    },
}

fn parse_partition(text: &str) -> Result<GroupId, String> {
    let group = parse_group(text).ok().filter(|it| *it != GroupId::METADATA);
    group.ok_or_else(|| "write STREAM/TOPIC/PARTITION by number, such as 0/1/2".to_owned())
}

#[derive(Debug, Args)]
pub(super) struct Location {
    /// Data folder; wins over the `path` key
    #[arg(long)]
    data: Option<PathBuf>,
    /// Configuration file; else IGGY_CONFIG_PATH, else core/server/config.toml, here or above
    #[arg(long)]
    config: Option<PathBuf>,
    /// Refuse unless the data folder belongs to this replica
    #[arg(long)]
    replica_id: Option<u8>,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, thiserror::Error)]
enum RecoverError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Folder(#[from] FolderError),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("nothing was adopted: partition {0}: {1}")]
    NoCopy(String, String),
    #[error(
        "nothing was adopted: {} is not the data folder of a node with the same cluster name, \
         number of nodes and replica id",
        .0.display()
    )]
    OtherNode(PathBuf),
    #[error(
        "nothing was adopted: the superblock or the redo files of this node are damaged or \
         missing. Start and stop it first"
    )]
    Unstartable,
    #[error("a node is running on {}: stop it first", .0.display())]
    Running(PathBuf),
    #[error("the data folder {} does not exist: name it with --data or --config", .0.display())]
    Missing(PathBuf),
    #[error(
        "{} holds no node's data: check --data and --config. An empty node needs no command: \
         start it, and it refills from the others",
        .0.display()
    )]
    Empty(PathBuf),
    #[error("the data folder belongs to replica {found}, not to replica {wanted}")]
    OtherReplica { found: u8, wanted: u8 },
    #[error(
        "the data folder belongs to a single node, which has no peers to rejoin: just start it"
    )]
    SingleNode,
    #[error(
        "the data folder has no directory of partition {0}: check the numbers with `biplane verify`"
    )]
    NoSuchPartition(String),
    #[error("this node knows no partition {0}: check the numbers with `biplane status`")]
    UnknownPartition(String),
    #[error("cannot read root's present password hash ({0}): see `biplane verify`")]
    NoRoot(String),
    #[error("{0}")]
    Password(String),
}

pub(super) fn run(action: Action) -> ExitCode {
    let outcome = match action {
        Action::Rejoin(location) => rejoin(&location),
        Action::ForceLead { group, location } => force_lead(&location, group),
        Action::Adopt(args) => adopt::run(&args),
        Action::AcceptDamage {
            partitions,
            location,
        } => accept_damage(&location, &partitions),
        Action::RootPassword {
            password_stdin,
            location,
        } => root_password(&location, password_stdin),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("biplane: {error}");
            ExitCode::FAILURE
        }
    }
}

impl Location {
    /// Prints the result of a command on `folder`. In JSON, `text` is the field `effect` beside the
    /// command's own `fields`.
    fn show(&self, folder: &Path, mut fields: Value, text: &str) {
        fields["data"] = json!(folder.to_string_lossy());
        fields["effect"] = json!(text.replace('\n', " "));
        self.format.show(&fields, text.lines());
    }
}

/// The locked data folder of a stopped node.
struct Stopped {
    folder: DataFolder,
    /// `None` when no superblock says it.
    identity: Option<Identity>,
}

impl Stopped {
    fn open(location: &Location) -> Result<Self, RecoverError> {
        location.config.as_deref().map(read_file).transpose()?;
        let path = match &location.data {
            Some(path) => path.clone(),
            // Problems of other keys are ignored: the shell of an operator often lacks the secrets
            // that the service has.
            None => {
                let (file, variables) = (location.config.as_deref(), Variables::of_process()?);
                let config = Config::for_keys(|key| key == "path", file, &variables)?;
                config.path.into()
            }
        };
        // Before the lock, which would create the folder.
        let exists = |path: &Path| {
            path.try_exists().map_err(|source| FolderError::Unusable {
                path: path.to_owned(),
                source,
            })
        };
        if !exists(&path)? {
            return Err(RecoverError::Missing(path));
        }
        if !exists(&path.join("metadata"))? {
            return Err(RecoverError::Empty(path));
        }
        let folder = DataFolder::open(&path).map_err(|error| match error {
            FolderError::InUse { path } => RecoverError::Running(path),
            error => error.into(),
        })?;
        let identity = stored_identity(folder.path());
        let found = identity.map(|identity| identity.replica.0);
        if let Some((found, wanted)) = found.zip(location.replica_id)
            && found != wanted
        {
            return Err(RecoverError::OtherReplica { found, wanted });
        }
        Ok(Self { folder, identity })
    }

    /// Adds to an order. Returns the groups that it covers now, as text and as fields of JSON. The
    /// text is `all` if it covers every group.
    fn order(
        &self,
        kind: OrderKind,
        groups: &[GroupId],
        all: &str,
    ) -> Result<(String, Value), FolderError> {
        let order = BootFolder::of(self.folder.path()).run(|it| Order::give(it, kind, groups))?;
        let (text, names) = if order.all {
            (all.to_owned(), Vec::new())
        } else {
            (order.names().join(", "), order.names())
        };
        let file = self.folder.path().join(kind.file());
        let fields = json!({
            "all": order.all, "groups": names,
            "order_file": file.to_string_lossy(), "may_lose_data": true,
        });
        Ok((text, fields))
    }

    fn is_single_node(&self) -> bool {
        self.identity
            .is_some_and(|identity| identity.replica_count == 1)
    }
}

fn stored_identity(folder: &Path) -> Option<Identity> {
    ["superblock.a", "superblock.b"].iter().find_map(|name| {
        let bytes = fs::read(folder.join("metadata").join(name)).ok()?;
        let (_, record) = decode_superblock(&bytes).ok()?;
        Some(record.identity)
    })
}

fn rejoin(location: &Location) -> Result<(), RecoverError> {
    let node = Stopped::open(location)?;
    if node.is_single_node() {
        return Err(RecoverError::SingleNode);
    }
    BootFolder::of(node.folder.path()).run(boot::rejoin)?;
    let text = format!(
        "{} is marked as restored from a copy.\n\
         Start the node. It neither votes nor leads until it has caught up with the others.",
        node.folder.path().display()
    );
    let fields = json!({ "may_lose_data": false });
    location.show(node.folder.path(), fields, &text);
    Ok(())
}

/// A missing directory proves nothing: it may be lost, or not made yet. Where the metadata is
/// damaged, any partition may exist.
fn may_exist(folder: &Path, group: GroupId) -> bool {
    let found = Source::with_node(folder, |source| {
        source.metadata.state.streams().partition(group).is_some()
            || source
                .findings
                .iter()
                .any(|it| it.severity == Severity::Data)
    });
    found.unwrap_or(true) || folder.join(partition_folder(group)).is_dir()
}

/// Whether a segment with messages lies in or below `folder`.
fn has_segment(folder: &Path) -> bool {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .any(|path| match path.extension() {
            Some(_) => {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                plain_name(&name).ends_with(".log") && path.metadata().is_ok_and(|it| it.len() > 0)
            }
            None => has_segment(&path),
        })
}

fn foreign_folders(location: &Location) -> Result<BTreeMap<GroupId, Foreign>, RecoverError> {
    // Reading takes a lock of its own.
    let folder = Stopped::open(location)?.folder.path().to_owned();
    let has_peers = stored_identity(&folder).is_some_and(|it| it.replica_count > 1);
    Ok(Source::with_node(&folder, |source| {
        Foreign::find(
            &folder,
            &FileView::of(&folder),
            &source.metadata.state,
            has_peers,
        )
    })?)
}

fn force_lead(location: &Location, group: Option<GroupId>) -> Result<(), RecoverError> {
    if let Some(group) = group.filter(|it| *it != GroupId::METADATA) {
        // Reading takes a lock of its own.
        let folder = Stopped::open(location)?.folder.path().to_owned();
        if !may_exist(&folder, group) {
            return Err(RecoverError::UnknownPartition(group_number(group)));
        }
    }
    for (partition, whose) in foreign_folders(location).unwrap_or_default() {
        if group.is_none_or(|group| group == partition) {
            let name = group_number(partition);
            eprintln!(
                "biplane: warning: this order empties {name}: {}",
                whose.words()
            );
        }
    }
    let node = Stopped::open(location)?;
    let kind = OrderKind::ForceLead;
    let (groups, fields) = node.order(kind, group.as_slice(), "every group")?;
    let effect = if node.is_single_node() {
        "A partition whose directory is missing starts empty, and its offsets continue above all \
         earlier ones.\nITS MESSAGES ARE LOST."
    } else {
        "A group that finds a primary by itself ignores the order. Otherwise this node leads it \
         after about 10 s\nwith its own log, once enough peers answer and unless one of them knows \
         of a later commit.\nACKNOWLEDGED WRITES THAT THIS NODE LACKS ARE LOST."
    };
    let partition = group.filter(|group| *group != GroupId::METADATA);
    let messages = node
        .folder
        .path()
        .join(partition.map_or("streams".into(), partition_folder));
    if group != Some(GroupId::METADATA) && !has_segment(&messages) {
        eprintln!(
            "biplane: warning: {} holds no messages, so what this node leads starts empty. Is its \
             disk mounted?",
            messages.display()
        );
    }
    let text = format!(
        "The next start of this node, and only that one, forces: {groups}.\n{effect}\n\
         To withdraw the order, delete {}.",
        node.folder.path().join(kind.file()).display()
    );
    location.show(node.folder.path(), fields, &text);
    Ok(())
}

fn accept_damage(location: &Location, partitions: &[GroupId]) -> Result<(), RecoverError> {
    let node = Stopped::open(location)?;
    for &group in partitions.iter().filter(|it| it.unpack().is_some()) {
        if !node.folder.path().join(partition_folder(group)).is_dir() {
            return Err(RecoverError::NoSuchPartition(group_number(group)));
        }
    }
    let kind = OrderKind::AcceptDamage;
    let (groups, fields) = node.order(kind, partitions, "every partition")?;
    let peers = if node.is_single_node() {
        ""
    } else {
        "It first asks the other nodes for a good copy, so they should all be running.\n"
    };
    let text = format!(
        "The next start of this node, and only that one, verifies and accepts damage in: \
         {groups}.\n{peers}DAMAGED MESSAGES WITHOUT A GOOD COPY ARE LOST, and polls skip their \
         offsets.\nTheir bytes are kept in a .fenced directory. To withdraw the order, delete {}.",
        node.folder.path().join(kind.file()).display()
    );
    location.show(node.folder.path(), fields, &text);
    Ok(())
}

/// Without `--json`, a generated password is all that goes to standard output.
fn root_password(location: &Location, is_given: bool) -> Result<(), RecoverError> {
    // Reading takes a lock of its own.
    let folder = Stopped::open(location)?.folder.path().to_owned();
    let root = Source::with_node(&folder, |source| {
        source
            .metadata
            .state
            .users()
            .by_id()
            .get(&ROOT_USER_ID)
            .cloned()
    });
    let root = root
        .map_err(|error| RecoverError::NoRoot(error.to_string()))?
        .filter(|root| !root.password_hash.is_empty())
        .ok_or_else(|| RecoverError::NoRoot("it is missing".to_owned()))?;
    let node = Stopped::open(location)?;
    let password = if is_given {
        terminal::read_password("New password of root: ")
    } else {
        random_text::<16>()
    };
    let password = password.map_err(|error| RecoverError::Password(error.to_string()))?;
    let new_hash = passwords::hash(&password)
        .ok_or_else(|| RecoverError::Password("cannot get random bytes".to_owned()))?;
    let order = RootPasswordReset {
        old_hash: root.password_hash,
        new_hash,
    };
    BootFolder::of(&folder).run(|folder| boot::request_root_password_reset(folder, &order))?;
    let lead = if node.is_single_node() {
        ""
    } else {
        "With a node of Apache Iggy in the cluster, a deactivated user stays so.\n\
         The node first takes the lead, which needs a majority. A primary of Apache Iggy does \
         not hand over:\nupgrade or stop that node.\n"
    };
    // The folder may lack the cluster's latest changes, so the status may be another by now.
    let status = match root.status {
        UserStatus::Inactive => "That user is deactivated, so the node also",
        UserStatus::Active => "If that user has been deactivated, the node also",
    };
    let order_file = folder.join(RootPasswordReset::FILE);
    let text = format!(
        "Start the node. It sets the password of {:?}, and logs recover_root_password.\n\
         {status} ends its sessions, deletes its tokens, and reactivates it.\n\
         An active user keeps them: if the old password has leaked, run `biplane user end-access` \
         afterwards.\n{lead}\
         To withdraw the order, delete {}.",
        root.username,
        order_file.display()
    );
    if is_given || location.format.json {
        let fields = json!({
            "username": root.username.to_string(), "password": (!is_given).then_some(password),
            "order_file": order_file.to_string_lossy(), "may_lose_data": false,
        });
        location.show(&folder, fields, &text);
    } else {
        eprintln!("{text}\nThis password is shown only once:");
        println!("{password}");
    }
    Ok(())
}
