//! Sessions of credentials that write (chapter 08 section 2.4): each has one connection without a
//! socket, and on it one session in the replicated client table.
//!
//! Requests of a session are numbered from 1, and no number is used for two requests. A request is
//! numbered and submitted under one lock, because a partition treats a number below the last one as
//! a retry.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use biplane_wire::response::LoginReply;
use biplane_wire::{ClientId, Codec as _, ErrorCode, EvictionReason};
use futures::lock::Mutex as AsyncMutex;
use parking_lot::Mutex;

use super::Web;
use super::answer::Answer;
use super::ask::{self, Kind, Outcome};
use super::call::Caller;
use super::jwt::session_tag;
use crate::core::{Account, ClientInput, ConnectionId};
use crate::driver::connection::{ClientEvent, HttpReply};
use crate::driver::limits::Share;
use crate::driver::os::mailbox::Post;
use crate::driver::os::runtime::{self, Receiver, Sender, bounded};

/// Partition writes in flight of one session.
const SESSION_WRITES_MAX: usize = 32;
/// The capacity of a session's reply channel, which exceeds the requests that it can have in
/// flight.
const OUTBOX_CAPACITY: usize = 64;
/// How long a registration may take.
const REGISTER_LIMIT: Duration = Duration::from_secs(30);
/// Client ids that are tried when one belongs to another client.
const ID_ATTEMPTS: usize = 3;

/// All sessions of the listener.
pub(crate) struct Sessions {
    entries: Mutex<HashMap<String, Arc<Entry>>>,
    entries_max: usize,
}

/// The session of one credential, registered or not yet.
pub(crate) struct Entry {
    account: Account,
    expires: Option<u64>,
    /// See [`session_tag`].
    tag: u64,
    /// Held by the one metadata write in progress.
    pub(crate) turn: AsyncMutex<()>,
    open: AsyncMutex<Option<Arc<Open>>>,
    /// Partition writes in flight.
    pub(crate) writes: Arc<Share>,
}

/// A registered session.
pub(crate) struct Open {
    connection: ConnectionId,
    client: ClientId,
    epoch: u64,
    numbers: AsyncMutex<u64>,
    waiting: Arc<Waiting>,
    events: Post<ClientEvent>,
}

#[derive(Default)]
struct Waiting {
    requests: Mutex<HashMap<u64, Sender<Outcome>>>,
    ended: AtomicBool,
}

impl Drop for Open {
    fn drop(&mut self) {
        ask::close(&self.events, self.connection);
    }
}

impl Sessions {
    pub(crate) fn new(entries_max: usize) -> Self {
        Self {
            entries: Mutex::new(HashMap::new()),
            entries_max,
        }
    }

    /// The entry of a credential.
    ///
    /// # Errors
    /// 503 when there are as many as there may be.
    pub(crate) fn entry(&self, caller: &Caller, now: u64) -> Result<Arc<Entry>, Answer> {
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.get(&caller.key) {
            return Ok(Arc::clone(entry));
        }
        if entries.len() >= self.entries_max {
            entries.retain(|_, entry| entry.expires.is_none_or(|end| end >= now));
        }
        if entries.len() >= self.entries_max {
            return Err(Answer::no_answer());
        }
        let entry = Arc::new(Entry {
            account: caller.account,
            expires: caller.expires,
            tag: session_tag(&caller.key),
            turn: AsyncMutex::new(()),
            open: AsyncMutex::new(None),
            writes: Share::new(SESSION_WRITES_MAX),
        });
        entries.insert(caller.key.clone(), Arc::clone(&entry));
        Ok(entry)
    }

    /// Whether the credential with this [key](Caller::key) has an entry.
    pub(crate) fn knows(&self, key: &str) -> bool {
        self.entries.lock().contains_key(key)
    }

    /// The entry of a credential, if there is one; it is forgotten.
    pub(crate) fn remove(&self, caller: &Caller) -> Option<Arc<Entry>> {
        self.entries.lock().remove(&caller.key)
    }

    /// Forgets an entry, unless another has taken its place.
    pub(crate) fn forget(&self, caller: &Caller, entry: &Arc<Entry>) {
        let mut entries = self.entries.lock();
        if entries
            .get(&caller.key)
            .is_some_and(|known| Arc::ptr_eq(known, entry))
        {
            entries.remove(&caller.key);
        }
    }
}

/// A request that was submitted.
pub(crate) struct Submitted {
    /// Its number.
    pub(crate) number: u64,
    answer: Receiver<Outcome>,
}

impl Submitted {
    /// Waits for the answer.
    pub(crate) async fn outcome(self, limit: Duration) -> Outcome {
        match runtime::timeout(limit, self.answer.recv()).await {
            Some(Ok(outcome)) => outcome,
            Some(Err(_)) | None => Outcome::Nothing,
        }
    }
}

impl Open {
    /// Gives the request the next number and submits it.
    pub(crate) async fn submit(&self, kind: Kind, body: &[u8]) -> Option<Submitted> {
        let mut last = self.numbers.lock().await;
        *last += 1;
        self.submit_as(kind, body, *last).await
    }

    /// The same for a metadata write, whose audit line names this caller.
    pub(crate) async fn submit_for(
        &self,
        caller: &Caller,
        address: SocketAddr,
        kind: Kind,
        body: &[u8],
    ) -> Option<Submitted> {
        let input = ClientInput::Caller(address, caller.bearer);
        let event = ClientEvent::Input(self.connection, input);
        self.events.send(event).await.then_some(())?;
        self.submit(kind, body).await
    }

    /// Submits a request under a number; a repetition keeps its own.
    pub(crate) async fn submit_as(
        &self,
        kind: Kind,
        body: &[u8],
        number: u64,
    ) -> Option<Submitted> {
        let request = ask::frame(kind, body, self.client, self.epoch, number)?;
        let (sender, answer) = bounded(1);
        {
            let mut requests = self.waiting.requests.lock();
            // No request waits for those that were given up.
            requests.retain(|_, sender| !sender.is_closed());
            requests.insert(number, sender);
        }
        if self.waiting.ended.load(Ordering::Acquire) {
            self.waiting.requests.lock().clear();
            return None;
        }
        let event = ClientEvent::Input(self.connection, ClientInput::Request(request));
        self.events.send(event).await.then_some(())?;
        Some(Submitted { number, answer })
    }

    /// True when its connection or its session has ended.
    pub(crate) fn is_ended(&self) -> bool {
        self.waiting.ended.load(Ordering::Acquire)
    }
}

/// Passes each reply to its waiting request, until the connection ends.
async fn distribute(replies: Receiver<HttpReply>, waiting: Arc<Waiting>) {
    while let Ok(reply) = replies.recv().await {
        match ask::read_reply(reply.frame) {
            (Some(number), outcome) => {
                if let Some(sender) = waiting.requests.lock().remove(&number) {
                    let _ = sender.try_send(outcome);
                }
            }
            (None, Outcome::Evicted(reason)) => {
                waiting.ended.store(true, Ordering::Release);
                for (_, sender) in waiting.requests.lock().drain() {
                    let _ = sender.try_send(Outcome::Evicted(reason));
                }
            }
            (None, _) => {}
        }
    }
    waiting.ended.store(true, Ordering::Release);
    waiting.requests.lock().clear();
}

impl Web {
    /// The registered session of an entry; registers it first if need be.
    ///
    /// # Errors
    /// The table of section 2.4.
    pub(crate) async fn open(
        &self,
        entry: &Entry,
        address: SocketAddr,
    ) -> Result<Arc<Open>, Answer> {
        let mut slot = entry.open.lock().await;
        if let Some(open) = slot.as_ref().filter(|open| !open.is_ended()) {
            return Ok(Arc::clone(open));
        }
        for _ in 0..ID_ATTEMPTS {
            let random = getrandom::u64().map_err(|_| Answer::no_answer())?;
            // Without the highest bit it is no key of a 0.12 session.
            let client = ClientId(u128::from(random >> 1) << 64 | u128::from(entry.tag));
            if let Some(open) = self.register(entry.account, client, address).await? {
                return Ok(Arc::clone(slot.insert(Arc::new(open))));
            }
        }
        Err(Answer::error(ErrorCode::InvalidClientId))
    }

    /// One attempt; `None` when the id belongs to another client.
    pub(super) async fn register(
        &self,
        account: Account,
        client: ClientId,
        address: SocketAddr,
    ) -> Result<Option<Open>, Answer> {
        let connection = self.next_connection();
        let (outbox, replies) = bounded(OUTBOX_CAPACITY);
        let event = ClientEvent::without_socket(
            connection,
            address,
            outbox,
            &self.limits,
            vec![ClientInput::LogInAs(account, client)],
        );
        if !self.events.send(event).await {
            return Err(Answer::no_answer());
        }
        let mut open = Open {
            connection,
            client,
            epoch: 0,
            numbers: AsyncMutex::new(0),
            waiting: Arc::default(),
            events: self.events.clone(),
        };
        let outcome = match runtime::timeout(REGISTER_LIMIT, replies.recv()).await {
            Some(Ok(reply)) => ask::read_reply(reply.frame).1,
            Some(Err(_)) | None => Outcome::Nothing,
        };
        match outcome {
            Outcome::Payload(body) => {
                let Ok(login) = LoginReply::decode(&body) else {
                    return Err(Answer::no_answer());
                };
                open.epoch = login.session;
                let waiting = Arc::clone(&open.waiting);
                runtime::spawn(distribute(replies, waiting));
                Ok(Some(open))
            }
            Outcome::Code(58) => Err(Answer::error(ErrorCode::TransientNotAccepted)),
            Outcome::Evicted(EvictionReason::SessionError) => Ok(None),
            Outcome::Code(_) | Outcome::Evicted(_) | Outcome::Nothing => Err(Answer::no_answer()),
        }
    }
}
