//! The objects below one prefix, and the four requests that reach them.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64ct::{Base64, Encoding as _};
use jiff::Timestamp;
use ring::digest::{SHA256, digest};
use roxmltree::Node;
use rusty_s3::Method;
use ureq::Agent;

use super::Address;
use super::identity::Identity;
use super::retry::{Answer, AttemptError, CHECKSUM, Retries, RetryPolicy, field};
use super::settings::Settings;
use crate::tools::store::{Entry, Fetched, StoreError};

/// How long a signature is good, which is also how far this clock may be behind the store's.
const SIGNATURE_SECONDS: u64 = 900;

pub(super) struct Objects {
    address: Address,
    bucket: rusty_s3::Bucket,
    identity: Identity,
    agent: Agent,
    retries: Retries,
    /// Whether uploads carry a checksum header. That ends when the store refuses the header.
    sends_checksums: AtomicBool,
}

/// What must be true of an object for a put to replace it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition<'a> {
    None,
    Absent,
    Tagged(&'a str),
}

#[derive(PartialEq, Eq)]
pub(super) enum Put {
    Done,
    /// The condition does not hold, or the store does not know conditions.
    Declined,
}

pub(super) struct Listed {
    pub(super) entry: Entry,
    /// By the store's clock.
    pub(super) written_at: Timestamp,
}

struct Page {
    objects: Vec<Listed>,
    /// The token for the next page.
    next: Option<String>,
}

/// One attempt at a put.
#[derive(Clone, Copy)]
struct Upload<'a> {
    bytes: &'a [u8],
    condition: Condition<'a>,
    checksum: Option<&'a str>,
    /// Whether the upload waits for `100 Continue` before it sends the body. A store that refuses a
    /// large upload closes the connection, and its reason is lost unless the client is listening.
    asks_first: bool,
}

enum Request<'a> {
    Get(&'a str),
    /// A get unless the object has this tag.
    GetChanged(&'a str, &'a str),
    /// A get that passes the object to a writer, and does not keep it.
    GetInto(&'a str, &'a mut dyn Write),
    Put(&'a str, Upload<'a>),
    Delete(&'a str),
    /// With its query, sorted by name.
    List(&'a [(&'a str, &'a str)]),
}

/// Keeps the first bytes that are written to it.
struct Start {
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl Write for Start {
    fn write(&mut self, more: &[u8]) -> io::Result<usize> {
        let kept = more.len().min(self.bytes_max - self.bytes.len());
        self.bytes.extend_from_slice(&more[..kept]);
        Ok(more.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Objects {
    pub(super) fn new(
        address: &Address,
        settings: Settings,
        timeout: Duration,
    ) -> Result<Self, StoreError> {
        let bucket = settings.bucket(&address.bucket)?;
        let server = bucket.base_url().as_str();
        let retries = Retries::new(server, timeout);
        Ok(Self {
            address: address.clone(),
            identity: Identity::new(&settings, timeout),
            agent: settings.authorities.agent(server, retries.silence()),
            retries,
            sends_checksums: AtomicBool::new(true),
            bucket,
        })
    }

    /// For messages.
    pub(super) fn place(&self) -> String {
        self.address.to_string()
    }

    pub(super) fn get(
        &self,
        name: &str,
        retry_policy: RetryPolicy<'_>,
    ) -> Result<Option<Answer>, StoreError> {
        self.repeat(name, retry_policy, || {
            object_in(self.send(Request::Get(name))?)
        })
    }

    pub(super) fn fetch(&self, name: &str, known_tag: Option<&str>) -> Result<Fetched, StoreError> {
        let mut condition = known_tag;
        self.repeat(name, RetryPolicy::Full, || {
            let request =
                condition.map_or(Request::Get(name), |tag| Request::GetChanged(name, tag));
            let answer = self.send(request)?;
            match answer.status {
                200 if answer.is_success() => Ok(Fetched::Found {
                    content: answer.body,
                    tag: answer.tag,
                }),
                304 if condition.is_some() => Ok(Fetched::Unchanged),
                _ if is_absent(&answer) => Ok(Fetched::NotFound),
                _ if condition.is_some() && may_refuse_header(&answer) => {
                    condition = None;
                    Err(AttemptError::Transient(
                        "the server knows no conditions".to_owned(),
                    ))
                }
                _ => Err(answer.trouble()),
            }
        })
    }

    /// Gets an object, and treats it as absent only if the listing agrees. Gateways answer 404 for
    /// reasons of their own.
    pub(super) fn find(&self, name: &str) -> Result<Option<Answer>, StoreError> {
        self.confirm_absence(name, || self.get(name, RetryPolicy::Full))
    }

    /// Like [`Self::find`], but keeps only the first `bytes_max` bytes of the object.
    pub(super) fn find_start(
        &self,
        name: &str,
        bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let attempt = || {
            let bytes = Vec::with_capacity(bytes_max);
            let mut start = Start { bytes, bytes_max };
            let mut answer = self.send(Request::GetInto(name, &mut start))?;
            if answer.status == 200 {
                answer.body = start.bytes;
            }
            object_in(answer)
        };
        let found = self.confirm_absence(name, || self.repeat(name, RetryPolicy::Full, attempt))?;
        Ok(found.map(|object| object.body))
    }

    fn confirm_absence(
        &self,
        name: &str,
        get: impl Fn() -> Result<Option<Answer>, StoreError>,
    ) -> Result<Option<Answer>, StoreError> {
        let found = get()?;
        let is_wanted = |object: &Listed| object.entry.name == name;
        if found.is_some() || !self.list_until(name, 1)?.iter().any(is_wanted) {
            return Ok(found);
        }
        // It may have been written in between.
        get()?.map(Some).ok_or_else(|| {
            let why = "the server answers 404, although it lists the object".to_owned();
            StoreError::Request(format!("{}/{name}", self.address), why)
        })
    }

    /// Writes an object. The write counts as done when the store has confirmed the checksum, or has
    /// given the same bytes back.
    pub(super) fn put(
        &self,
        name: &str,
        bytes: &[u8],
        condition: Condition<'_>,
        retry_policy: RetryPolicy<'_>,
    ) -> Result<Put, StoreError> {
        let checksum = Base64::encode_string(digest(&SHA256, bytes).as_ref());
        let is_conditional = condition != Condition::None;
        let mut is_repeated = false;
        // The tag of what an earlier attempt has put in place of the object of the condition.
        let mut spoiled: Option<String> = None;
        self.repeat(name, retry_policy, || {
            let has_checksum = self.sends_checksums.load(Ordering::Relaxed);
            let upload = Upload {
                bytes,
                condition: spoiled.as_deref().map_or(condition, Condition::Tagged),
                checksum: has_checksum.then_some(&checksum),
                asks_first: std::mem::replace(&mut is_repeated, true) && !bytes.is_empty(),
            };
            let answer = self.send(Request::Put(name, upload))?;
            if !answer.is_success() {
                return match (answer.status, answer.trouble()) {
                    // Another write of the object is under way, and either may win.
                    (409, AttemptError::Permanent(why)) if is_conditional => {
                        Err(AttemptError::Transient(why))
                    }
                    (400 | 412 | 501, AttemptError::Permanent(_)) if is_conditional => {
                        Ok(Put::Declined)
                    }
                    (_, AttemptError::Permanent(why))
                        if has_checksum && may_refuse_header(&answer) =>
                    {
                        self.sends_checksums.store(false, Ordering::Relaxed);
                        Err(AttemptError::Transient(why))
                    }
                    (_, trouble) => Err(trouble),
                };
            }
            let is_confirmed = answer.checksum.as_ref() == Some(&checksum);
            if is_confirmed || bytes.is_empty() || self.holds(name, bytes, retry_policy)? {
                return Ok(Put::Done);
            }
            if is_conditional && answer.tag.is_some() {
                spoiled = answer.tag;
            }
            let why = "the server has accepted the object, but does not return it as it was sent";
            Err(AttemptError::Transient(why.to_owned()))
        })
    }

    fn holds(
        &self,
        name: &str,
        bytes: &[u8],
        retry_policy: RetryPolicy<'_>,
    ) -> Result<bool, StoreError> {
        self.repeat(name, retry_policy, || {
            let mut hasher = blake3::Hasher::new();
            match self.send(Request::GetInto(name, &mut hasher))? {
                answer if answer.status == 200 => Ok(hasher.finalize() == blake3::hash(bytes)),
                answer if is_absent(&answer) => Ok(false),
                answer => Err(answer.trouble()),
            }
        })
    }

    pub(super) fn delete(
        &self,
        name: &str,
        retry_policy: RetryPolicy<'_>,
    ) -> Result<(), StoreError> {
        self.repeat(name, retry_policy, || {
            match self.send(Request::Delete(name))? {
                answer if answer.is_success() || is_absent(&answer) => Ok(()),
                answer => Err(answer.trouble()),
            }
        })
    }

    pub(super) fn list(&self, folder: &str) -> Result<Vec<Listed>, StoreError> {
        self.list_until(&format!("{folder}/"), usize::MAX)
    }

    pub(super) fn is_empty(&self) -> Result<bool, StoreError> {
        Ok(self.list_until("", 1)?.is_empty())
    }

    /// Fetches pages until they end, or have listed `enough` objects.
    fn list_until(&self, start: &str, enough: usize) -> Result<Vec<Listed>, StoreError> {
        let prefix = format!("{}{start}", self.address.prefix);
        let mut objects = Vec::new();
        let mut token: Option<String> = None;
        loop {
            let mut query = Vec::new();
            query.extend(token.as_deref().map(|token| ("continuation-token", token)));
            query.extend([("list-type", "2"), ("prefix", &prefix)]);
            let mut page = self.repeat(start, RetryPolicy::Full, || {
                let page = self.page(&self.send(Request::List(&query))?)?;
                if page.next.is_some() && page.next == token {
                    Err(AttemptError::Permanent(
                        "the listing does not advance".to_owned(),
                    ))
                } else {
                    Ok(page)
                }
            })?;
            objects.append(&mut page.objects);
            token = page.next;
            if token.is_none() || objects.len() >= enough {
                return Ok(objects);
            }
        }
    }

    /// Files are removed by what a listing lacks, so one that is not understood is an error.
    fn page(&self, answer: &Answer) -> Result<Page, AttemptError> {
        if !answer.is_success() {
            return Err(answer.trouble());
        }
        let unclear = || AttemptError::Permanent("the answer is not a listing of S3".to_owned());
        let document = answer.document().map_err(|trouble| {
            let is_cut = answer.body.is_empty() || answer.body.starts_with(b"<?xml");
            if is_cut { trouble } else { unclear() }
        })?;
        let root = document.root_element();
        if root.tag_name().name() != "ListBucketResult" {
            return Err(unclear());
        }
        let mut objects = Vec::new();
        for element in root.children() {
            // Consoles make such keys to show empty folders.
            let is_folder = field(element, "Key").is_some_and(|key| key.ends_with('/'));
            if element.tag_name().name() == "Contents" && !is_folder {
                objects.push(self.listed(element).ok_or_else(unclear)?);
            }
        }
        let next = match field(root, "IsTruncated") {
            Some("true") => Some(field(root, "NextContinuationToken").ok_or_else(unclear)?),
            _ => None,
        };
        Ok(Page {
            objects,
            next: next.map(str::to_owned),
        })
    }

    fn listed(&self, element: Node<'_, '_>) -> Option<Listed> {
        let name = field(element, "Key")?.strip_prefix(&self.address.prefix)?;
        Some(Listed {
            entry: Entry {
                name: name.to_owned(),
                bytes: field(element, "Size")?.parse().ok()?,
            },
            written_at: field(element, "LastModified")?.parse().ok()?,
        })
    }

    fn repeat<T>(
        &self,
        name: &str,
        retry_policy: RetryPolicy<'_>,
        attempt: impl FnMut() -> Result<T, AttemptError>,
    ) -> Result<T, StoreError> {
        self.retries
            .run(&format!("{}/{name}", self.address), retry_policy, attempt)
    }

    /// One attempt.
    fn send(&self, request: Request<'_>) -> Result<Answer, AttemptError> {
        let object = |name| {
            self.bucket
                .object_url(&format!("{}{name}", self.address.prefix))
        };
        let (method, url, query) = match request {
            Request::Get(name) | Request::GetChanged(name, _) | Request::GetInto(name, _) => {
                (Method::Get, object(name), &[][..])
            }
            Request::Put(name, ..) => (Method::Put, object(name), &[][..]),
            Request::Delete(name) => (Method::Delete, object(name), &[][..]),
            Request::List(query) => (Method::Get, self.bucket.base_url().clone(), query),
        };
        let checksum = match request {
            Request::Put(_, upload) => upload.checksum.map(|value| (CHECKSUM, value)),
            _ => None,
        };
        let keys = self.identity.keys()?;
        let url = rusty_s3::signing::sign(
            &Timestamp::now(),
            method,
            url,
            keys.key(),
            keys.secret(),
            keys.token(),
            self.bucket.region(),
            SIGNATURE_SECONDS,
            query.iter().copied(),
            checksum.into_iter(),
        );
        let sent = match request {
            Request::Get(_) | Request::GetInto(..) | Request::List(_) => {
                self.agent.get(url.as_str()).call()
            }
            Request::GetChanged(_, tag) => self
                .agent
                .get(url.as_str())
                .header("if-none-match", tag)
                .call(),
            Request::Delete(_) => self.agent.delete(url.as_str()).call(),
            Request::Put(_, upload) => {
                let condition = match upload.condition {
                    Condition::None => None,
                    Condition::Absent => Some(("if-none-match", "*")),
                    Condition::Tagged(tag) => Some(("if-match", tag)),
                };
                let question = upload.asks_first.then_some(("expect", "100-continue"));
                let mut put = self.agent.put(url.as_str());
                for (name, value) in [checksum, condition, question].into_iter().flatten() {
                    put = put.header(name, value);
                }
                put.send(upload.bytes)
            }
        };
        let answer = match request {
            Request::GetInto(_, sink) => self.retries.receive_into(sent, Some(sink))?,
            _ => self.retries.receive(sent)?,
        };
        let has_expired = !answer.is_success() && answer.detail("Code") == "ExpiredToken";
        if has_expired && self.identity.expire(&keys) {
            return Err(AttemptError::Transient("the keys have expired".to_owned()));
        }
        Ok(answer)
    }
}

/// Whether a store that does not know a header of the request could answer like this.
fn may_refuse_header(answer: &Answer) -> bool {
    let code = answer.detail("Code");
    answer.status == 501 || ["InvalidArgument", "InvalidRequest"].contains(&code.as_str())
}

fn is_absent(answer: &Answer) -> bool {
    answer.status == 404 && answer.detail("Code") != "NoSuchBucket"
}

/// The answer to a get; `None` if there is no such object.
fn object_in(answer: Answer) -> Result<Option<Answer>, AttemptError> {
    match answer {
        answer if answer.status == 200 && answer.is_success() => Ok(Some(answer)),
        answer if is_absent(&answer) => Ok(None),
        answer => Err(answer.trouble()),
    }
}
