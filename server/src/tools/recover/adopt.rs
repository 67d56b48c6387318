//! `biplane recover adopt`: gives a stopped node the partition directories of a restored node.
//!
//! On a node of a cluster, the newest writes of a prepare log are in the redo files, also after a
//! clean stop, and its directory does not show that. So the command copies such a directory itself.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use biplane_journal::{DiskPath, DiskView, Overlay, Replay, read_file};
use biplane_partition_plane::Log;
use biplane_partition_plane::recovery::{NodeIdentity, kept_writes};
use biplane_wire::GroupId;
use clap::Args;
use serde_json::json;

use super::{Location, RecoverError, Stopped, foreign_folders, parse_partition, stored_identity};
use crate::core::boot;
use crate::core::monitor::group_number;
use crate::driver::storage::boot_folder::BootFolder;
use crate::driver::storage::file_disk::FileView;
use crate::tools::files::{self, At as _, FileError, Owner, partition_folder};
use crate::tools::progress::Progress;
use crate::tools::source::{Foreign, Severity, Source};
use crate::tools::words;

#[derive(Debug, Args)]
pub(in crate::tools) struct AdoptArgs {
    /// STREAM/TOPIC/PARTITION by number, as `biplane verify` prints it; without any, every
    /// directory of another history that is in place
    #[arg(value_parser = parse_partition)]
    partitions: Vec<GroupId>,
    /// Copy the directories from this data folder of the stopped, restored node, together with what
    /// its redo files have for them
    #[arg(long, value_name = "DIR", requires = "partitions")]
    from: Option<PathBuf>,
    /// Also adopt directories from a node that had not stopped cleanly. They may lack their newest
    /// messages and offsets
    #[arg(long, conflicts_with = "from")]
    accept_loss: bool,
    #[command(flatten)]
    location: Location,
}

pub(super) fn run(args: &AdoptArgs) -> Result<(), RecoverError> {
    // Reading takes a lock of its own.
    let root = Stopped::open(&args.location)?.folder.path().to_owned();
    let mut logs = Source::with_node(&root, |source| source.specs())?;
    let mut found = foreign_folders(&args.location)?;
    let node = Stopped::open(&args.location)?;
    let identity = node.identity.ok_or(RecoverError::Unstartable)?;
    Replay::read(&FileView::of(&root)).map_err(|_| RecoverError::Unstartable)?;
    if let Some(from) = &args.from {
        if stored_identity(from) != node.identity {
            return Err(RecoverError::OtherNode(from.clone()));
        }
        Source::with_node(from, |it| {
            fetch((from, &it), &root, &logs, &args.partitions)
        })??;
        found = args
            .partitions
            .iter()
            .map(|it| (*it, Foreign::Copy))
            .collect();
    }
    let may_lose_data = choose(&mut found, args)?;
    let names = Vec::from_iter(found.keys().copied().map(group_number));
    let fields = json!({ "groups": names, "may_lose_data": may_lose_data });
    if found.is_empty() {
        let text = "No directory is a copy from another history; nothing was changed.";
        args.location.show(&root, fields, text);
        return Ok(());
    }
    logs.retain(|log| found.contains_key(&log.group));
    let partitions = logs
        .iter()
        .map(|it| (it.clone(), partition_folder(it.group)));
    let identity = NodeIdentity {
        cluster: identity.cluster,
        replica: identity.replica,
        replica_count: identity.replica_count,
    };
    BootFolder::of(&root).run(|it| boot::adopt(it, identity, &Vec::from_iter(partitions)))?;
    let mut text = format!(
        "The next start opens: {}.\nMessages and offsets are those of the copy.",
        names.join(", ")
    );
    if may_lose_data {
        text += "\nWHAT THE COPIED NODE HAD ONLY IN ITS TAIL LOG OR REDO FILES IS LOST.";
    }
    if !node.is_single_node() {
        text += "\nBefore any start, give EVERY node its directory of the same restored cluster, \
                 and adopt it there.\nIf a node still has its own, move these away instead: they \
                 are refilled from that node.";
    }
    args.location.show(&root, fields, &text);
    Ok(())
}

/// Keeps the directories that the command adopts. Returns whether one may be incomplete.
fn choose(found: &mut BTreeMap<GroupId, Foreign>, args: &AdoptArgs) -> Result<bool, RecoverError> {
    for group in &args.partitions {
        let why = match found.get(group) {
            Some(Foreign::OtherPartition) => Foreign::OtherPartition.words(),
            Some(_) => continue,
            None => "it has no directory of another history; see `biplane verify`, or pass --from",
        };
        return Err(RecoverError::NoCopy(group_number(*group), why.to_owned()));
    }
    let is_named = |group| args.partitions.is_empty() || args.partitions.contains(&group);
    found.retain(|group, whose| *whose != Foreign::OtherPartition && is_named(*group));
    // A log that ends below its commit point would leave the partition without a primary.
    if let Some((group, whose)) = found.iter().find(|it| *it.1 == Foreign::CopyWithoutRedo) {
        return Err(RecoverError::NoCopy(
            group_number(*group),
            whose.words().to_owned(),
        ));
    }
    match found.iter().find(|(_, whose)| **whose != Foreign::Copy) {
        Some((group, whose)) if !args.accept_loss => {
            let why = format!("{}. --accept-loss adopts it as it is", whose.words());
            Err(RecoverError::NoCopy(group_number(*group), why))
        }
        incomplete => Ok(incomplete.is_some()),
    }
}

/// Checks the directories of these partitions in the data folder `from`, and copies them to `root`,
/// whose partitions are `logs`.
fn fetch(
    (from, source): (&Path, &Source<'_>),
    root: &Path,
    logs: &[Log],
    groups: &[GroupId],
) -> Result<(), RecoverError> {
    let (theirs, files) = (source.specs(), FileView::of(from));
    let foreign = Foreign::find(root, &files, &source.metadata.state, false);
    let key = |it: &Log| {
        let policy = (it.options.durability, it.options.needs_prepare_log());
        (it.group, it.created_at, it.purge_generation, policy)
    };
    for group in groups {
        let refuse = |why: &str| Err(RecoverError::NoCopy(group_number(*group), why.to_owned()));
        let own = logs.iter().find(|it| it.group == *group);
        let Some(log) = theirs.iter().find(|it| Some(key(it)) == own.map(key)) else {
            return refuse("the nodes do not both have it, or only one has purged or converted it");
        };
        if !files::list(&root.join(partition_folder(*group)))?.is_empty() {
            return refuse("it has a directory, and nothing is overwritten: move that away");
        }
        if !from.join(boot::CLEAN_STOP).exists() || foreign.get(group) != Some(&Foreign::Copy) {
            return refuse(
                "--from must name a restored node that has opened it, and has stopped cleanly: \
                 start that cluster, wait until `biplane status` exits 0, and stop it",
            );
        }
        let progress = Progress::start("Checking", source.partitions.bytes(log), words::bytes);
        let findings = source.partitions.check(log, &progress);
        progress.finish();
        let mut findings = source.findings.iter().chain(&findings);
        if let Some(finding) = findings.find(|it| it.severity != Severity::Bookkeeping) {
            return refuse(&format!("{}: {}", from.display(), finding.text));
        }
    }
    let replay = Replay::read(&files).map_err(io::Error::other).at(from)?;
    let kept = kept_writes(&replay, &files).map_err(io::Error::other);
    let kept = Overlay::of(&kept.at(from)?.steps);
    let with_kept = kept.view(&files);
    let (view, owner) = (replay.view(&with_kept), Owner::of(root)?);
    let names = BTreeMap::from_iter(groups.iter().map(|group| {
        let name = partition_folder(*group);
        (root.join(format!("{name}.adopting")), name)
    }));
    let remove_drafts = || names.keys().for_each(|it| drop(fs::remove_dir_all(it)));
    remove_drafts();
    let mut each = names.iter();
    let copied = each.try_for_each(|(draft, name)| copy((from, &view), name, draft, owner));
    copied.inspect_err(|_| remove_drafts())?;
    for (draft, name) in &names {
        fs::rename(draft, root.join(name)).at(draft)?;
        files::sync_dir(files::parent(draft))?;
    }
    Ok(())
}

/// Durably copies the directory `name` of a data folder. Prepare logs are read through `view`, and
/// other files keep their stored form.
fn copy(
    (from, view): (&Path, &dyn DiskView),
    name: &str,
    to: &Path,
    owner: Owner,
) -> Result<(), FileError> {
    owner.create_dirs(to)?;
    for entry in files::list(&from.join(name))? {
        let (name, to) = (format!("{name}/{entry}"), to.join(&entry));
        let path = from.join(&name);
        if path.is_dir() {
            copy((from, view), &name, &to, owner)?;
        } else if entry.starts_with("prepares.") {
            let file = DiskPath::new(&name).map_err(io::Error::other).at(&path)?;
            let read = read_file(view, &file, u64::MAX).map_err(io::Error::other);
            let bytes = read.at(&path)?;
            owner.replace(&to, bytes.as_ref().map_or(&[], |it| it.as_bytes()))?;
        } else {
            let mut file = files::create(&to)?;
            let copied = io::copy(&mut File::open(&path).at(&path)?, &mut file);
            owner.take(&to);
            copied.and_then(|_| file.sync_all()).at(&to)?;
        }
    }
    files::sync_dir(to)
}
