//! Compares root users between nodes, and lets an empty node adopt that of its cluster.
//!
//! The *first* root user, with the name and password from a node's configuration, is not
//! replicated: every node begins its metadata state with its own. Hashes of one password differ by
//! their salt, so a node compares two hashes by checking both against the password that it was
//! started with. An empty node stores the root user of a peer with data before it applies any op,
//! so that its state equals its peers'.
//!
//! To *adopt* a root user here is to store it as this node's own.

use std::collections::BTreeMap;
use std::fmt;

use biplane_journal::{DiskCompletion, DiskPath};
use biplane_metadata_plane::RootUser;
use biplane_vsr::mutated;
use tracing::warn;
use zeroize::Zeroizing;

use crate::agreement::report::Settings;
use crate::agreement::small_file::{FileQueue, SmallFile};
use crate::root_checksums::RootChecksums;
use crate::{Job, JobResult, Output};

/// The file with the first root user: its name and its password hash, on a line each.
pub const ROOT_FILE: &str = "metadata/root.user";
/// The bit that marks the job tokens of this module. Those of jobs for clients count up from 1.
const JOB_TOKEN_BIT: u64 = 1 << 63;
/// The number of hashes whose results are cached.
const CHECKS_MAX: usize = 64;

/// The value of `IGGY_ROOT_PASSWORD`. `Debug` does not show it.
#[derive(Clone)]
pub(crate) struct Password(pub(crate) Zeroizing<String>);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password")
    }
}

/// The check of the password against one hash. Hashing is slow, so the driver runs it as a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    /// The job with this token has not finished.
    Running(u64),
    Matches(bool),
}

#[derive(Debug)]
pub(super) struct RootCredentials {
    password: Option<Password>,
    /// The running and finished checks, by hash.
    checks: BTreeMap<String, Check>,
    last_token: u64,
    /// The root user that this process has written to [`ROOT_FILE`].
    file: SmallFile<Option<RootUser>>,
    /// The root user whose checksums this process has written.
    checksums: SmallFile<Option<RootUser>>,
}

impl RootCredentials {
    pub(super) fn new(password: Option<Password>) -> Self {
        let path = DiskPath::new(ROOT_FILE).expect("letters and dots");
        Self {
            password,
            checks: BTreeMap::new(),
            last_token: JOB_TOKEN_BIT,
            // The node cannot continue without this file, so a failed write is retried at once.
            file: SmallFile::new(path, FileQueue::RootUser, None).without_pause(),
            checksums: SmallFile::new(RootChecksums::path(), FileQueue::RootChecksums, None)
                .without_pause(),
        }
    }

    /// Whether the job with this token was started here.
    pub(super) fn owns(token: u64) -> bool {
        token > JOB_TOKEN_BIT
    }

    /// Returns whether this node's password matches `hash`, or `None` while a job checks that.
    fn matches_password(&mut self, hash: &str, out: &mut Vec<Output>) -> Option<bool> {
        let Some(Password(password)) = &self.password else {
            return Some(false);
        };
        match self.checks.get(hash) {
            Some(Check::Matches(matches)) => return Some(*matches),
            Some(Check::Running(_)) => return None,
            None if self.checks.len() >= CHECKS_MAX => self.checks.clear(),
            None => {}
        }
        self.last_token += 1;
        self.checks
            .insert(hash.to_owned(), Check::Running(self.last_token));
        let job = Job::VerifyPassword(password.to_string(), Some(hash.into()));
        out.push(Output::Job(self.last_token, job));
        None
    }

    /// Records a job's result. A check that could not run starts again when it is next needed.
    pub(super) fn on_job_done(&mut self, token: u64, result: &JobResult) {
        self.checks.retain(|_, check| match result {
            _ if *check != Check::Running(token) => true,
            // The result has the hash only if the password matches it.
            JobResult::Verified(hash) => {
                *check = Check::Matches(hash.is_some());
                true
            }
            _ => false,
        });
    }

    /// Returns whether two root users are known to differ, or `None` while a job checks that.
    pub(super) fn differs(
        &mut self,
        own: &Settings,
        other: &Settings,
        out: &mut Vec<Output>,
    ) -> Option<bool> {
        if own.root_name != other.root_name || own.root_hash == other.root_hash {
            return Some(own.root_name != other.root_name);
        }
        let matches = [own, other].map(|it| self.matches_password(&it.root_hash, out));
        // If this node's password matches neither hash, a difference cannot be shown.
        Some(matches[0]? != matches[1]?)
    }

    /// Makes this node's root user one of those of the `donors`, the peers with data. Returns
    /// `true` once it is, and `false` while a check or a write is under way.
    ///
    /// If the donors differ, the password divides them into those that it matches and the others.
    /// The node follows the larger side, and in a tie the matching one.
    pub(super) fn adopt<'a>(
        &mut self,
        own: &Settings,
        donors: impl Iterator<Item = &'a Settings>,
        now: u64,
        out: &mut Vec<Output>,
    ) -> bool {
        let is_own = |it: &Settings| it.root_name == own.root_name && it.root_hash == own.root_hash;
        let donors: Vec<&Settings> = donors.collect();
        let encode = |root: &Option<RootUser>| Some(RootChecksums::of(root.as_ref()?).encode());
        let write = self.checksums.store(self.file.stored(), encode, now);
        out.extend(write.map(Output::Disk));
        let is_idle = self.file.is_idle(now) && self.checksums.stored() == self.file.stored();
        if !is_idle || mutated!(RootNotAdopted) || donors.iter().all(|it| is_own(it)) {
            return is_idle;
        }
        let matches: Vec<_> = donors
            .iter()
            .map(|it| self.matches_password(&it.root_hash, out))
            .collect();
        let Some(matches) = matches.into_iter().collect::<Option<Vec<bool>>>() else {
            return false;
        };
        let half_match = 2 * matches.iter().filter(|it| **it).count() >= matches.len();
        let mut larger_side = donors
            .iter()
            .zip(matches)
            .filter(|it| it.1 == half_match)
            .map(|it| *it.0);
        if larger_side.clone().any(is_own) {
            return true;
        }
        let chosen = larger_side.next().expect("half of some are one at least");
        if self.password.is_some() && !half_match || chosen.root_name != own.root_name {
            warn!(
                "the root user that this node was started with is not the cluster's first one; \
                 the node takes the cluster's"
            );
        }
        let text = format!("{}\n{}\n", chosen.root_name, chosen.root_hash);
        let root = Some(RootUser {
            username: chosen.root_name.clone(),
            password_hash: chosen.root_hash.clone(),
        });
        let write = self.file.store(&root, |_| Some(text.into_bytes()), now);
        out.extend(write.map(Output::Disk));
        false
    }

    /// Returns the root user that `done` has stored, if any.
    #[inline]
    pub(super) fn on_completion(&mut self, done: &DiskCompletion, now: u64) -> Option<RootUser> {
        self.checksums.on_completion(done, now);
        self.file.on_completion(done, now)?.clone()
    }
}
