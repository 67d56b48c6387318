//! A prefix in an S3 bucket as the store of a backup.
//!
//! It needs four operations: get, put, delete, and a listing that shows every finished write.

mod identity;
mod issuer;
mod lease;
mod objects;
mod retry;
mod settings;

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, thread};

use self::lease::Lease;
use self::objects::{Condition, Objects, Put};
use self::retry::RetryPolicy;
use self::settings::Settings;
use super::{Access, Entry, Fetched, MANIFEST, MARKER, Store, StoreError, TRANSFERS};

/// S3 allows keys of 1,024 bytes, and the names of a backup take up to 250.
const PREFIX_BYTES_MAX: usize = 700;

/// `s3://BUCKET/PREFIX`.
#[derive(Debug, Clone)]
pub(in crate::tools) struct Address {
    bucket: String,
    /// Empty, or with a `/` at its end.
    prefix: String,
}

impl Address {
    /// Takes what follows `s3://`.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let (bucket, prefix) = text.split_once('/').unwrap_or((text, ""));
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
        if !bucket.starts_with(char::is_alphanumeric) || !bucket.chars().all(is_allowed) {
            return Err("write s3://BUCKET/PREFIX, and the server in AWS_ENDPOINT_URL");
        }
        let parts: Vec<&str> = prefix.split_terminator('/').collect();
        // URLs and some stores would take these for another place.
        if parts.iter().any(|part| ["", ".", ".."].contains(part)) {
            return Err("a part of its prefix is empty, `.` or `..`");
        }
        if prefix.len() > PREFIX_BYTES_MAX || prefix.contains(char::is_control) {
            return Err("its prefix has a control character, or more than 700 bytes");
        }
        Ok(Self {
            bucket: bucket.to_owned(),
            prefix: parts.iter().flat_map(|part| [part, "/"]).collect(),
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = format!("{}/{}", self.bucket, self.prefix);
        write!(formatter, "s3://{}", path.trim_end_matches('/'))
    }
}

pub(super) struct Bucket {
    objects: Arc<Objects>,
    timeout: Duration,
    /// The lease, if the bucket was opened for writing.
    lease: Option<Lease>,
}

impl Bucket {
    pub(super) fn new(address: &Address, timeout: Duration) -> Result<Self, StoreError> {
        let settings = Settings::read(|name| std::env::var(name).ok())?;
        Ok(Self {
            objects: Arc::new(Objects::new(address, settings, timeout)?),
            timeout,
            lease: None,
        })
    }

    /// Makes each attempt of a writer depend on its lease.
    fn retry_policy(&self) -> RetryPolicy<'_> {
        match &self.lease {
            Some(lease) => RetryPolicy::While(lease),
            None => RetryPolicy::Full,
        }
    }
}

impl Store for Bucket {
    fn open(&self, access: Access) -> Result<Arc<dyn Store>, StoreError> {
        let objects = Arc::clone(&self.objects);
        let has_marker = || {
            objects
                .get(MARKER, RetryPolicy::Full)
                .map(|found| found.is_some())
        };
        if !has_marker()? {
            // List before the marker is checked again, so that a run that begins now does not make
            // the bucket seem foreign.
            let is_empty = access == Access::Write && objects.is_empty()?;
            let may_use = is_empty || has_marker()? || objects.find(MANIFEST)?.is_some();
            match (access, may_use) {
                (Access::Write, true) => {
                    objects.put(MARKER, &[], Condition::None, RetryPolicy::Full)?;
                }
                (Access::Write, false) => return Err(StoreError::Foreign(objects.place())),
                (Access::List | Access::Read, true) => {}
                (Access::List | Access::Read, false) => {
                    return Err(StoreError::NoBackup(objects.place()));
                }
            }
        }
        let lease = (access == Access::Write).then(|| Lease::take(&objects, self.timeout));
        Ok(Arc::new(Self {
            lease: lease.transpose()?,
            timeout: self.timeout,
            objects,
        }))
    }

    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.objects.find(name)?.map(|object| object.body))
    }

    fn read_start(&self, name: &str, bytes_max: usize) -> Result<Option<Vec<u8>>, StoreError> {
        self.objects.find_start(name, bytes_max)
    }

    fn fetch(&self, name: &str, known_tag: Option<&str>) -> Result<Fetched, StoreError> {
        self.objects.fetch(name, known_tag)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
        self.objects
            .put(name, bytes, Condition::None, self.retry_policy())?;
        Ok(())
    }

    /// The lease cannot recall a request that is under way, so the store is asked to check too.
    fn replace(&self, name: &str, old: Option<&[u8]>, new: &[u8]) -> Result<(), StoreError> {
        let overtaken = || StoreError::Overtaken(self.objects.place());
        let found = self.objects.find(name)?;
        if found.as_ref().map(|object| object.body.as_slice()) != old {
            return Err(overtaken());
        }
        let tag = found.map(|object| object.tag);
        let condition = match &tag {
            None => Condition::Absent,
            Some(tag) => tag.as_deref().map_or(Condition::None, Condition::Tagged),
        };
        if self
            .objects
            .put(name, new, condition, self.retry_policy())?
            == Put::Done
        {
            return Ok(());
        }
        match self.read(name)?.as_deref() {
            // An attempt whose answer was lost has written it.
            Some(now) if now == new => Ok(()),
            // The condition holds, so this store does not know conditions.
            now if now == old => self.write(name, new),
            _ => Err(overtaken()),
        }
    }

    fn list(&self, folder: &str) -> Result<Vec<Entry>, StoreError> {
        let listed = self.objects.list(folder)?;
        Ok(listed.into_iter().map(|object| object.entry).collect())
    }

    fn remove(&self, names: &[String]) -> Result<(), StoreError> {
        let remove = |name: &String| self.objects.delete(name, self.retry_policy());
        thread::scope(|scope| {
            let shares = names.chunks(names.len().div_ceil(TRANSFERS).max(1));
            let workers: Vec<_> = shares
                .map(|share| scope.spawn(move || share.iter().try_for_each(remove)))
                .collect();
            workers
                .into_iter()
                .try_for_each(|worker| worker.join().expect("no panic"))
        })
    }
}
