//! Verifies the key of a node that started without messages.
//!
//! Messages reach such a node as commits, which the partitions show to the cipher, or as segment
//! files of a state transfer, which a thread looks for until the node is ready. An empty node
//! encrypts nothing before it has decrypted a message or is ready: with another key than its peers
//! it would acknowledge messages that they cannot read.
//!
//! Once the cluster has retired a key, a message that does not decrypt proves nothing. An empty
//! node learns that from its peers' reports, which the core reads before it takes any message.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use biplane_journal::ReadBuffer;
use biplane_partition_plane::cipher::{Cipher, NONCE_BYTES, TAG_BYTES};
use biplane_wire::Recycler;
use crossbeam::channel::{self, Receiver, RecvTimeoutError, Sender};
use tracing::{error, info, warn};

use super::aes::{Key, write_fingerprint};
use super::{ADVICE, DOES_NOT_DECRYPT, SECTION, samples};
use crate::core::{Core, Input};
use crate::driver::node::NodeEnd;
use crate::driver::os::mailbox::Post;
use crate::driver::queries::question::Status;

/// Pause between two checks of the node's readiness.
const READY_PAUSE: Duration = Duration::from_millis(10);
/// Pause between two searches of the data folder, and between two tries to write the fingerprint.
const FOLDER_PAUSE: Duration = Duration::from_secs(1);

/// What the data folder has shown of the keys at the start.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Proof {
    None,
    Fingerprint,
    /// A fingerprint, and a message that decrypts.
    Message,
}

struct State {
    /// The first one encrypts.
    keys: Vec<Key>,
    /// The fingerprint of the key that has decrypted the first message.
    proven: OnceLock<String>,
    /// A message that no key decrypts may be of a retired one.
    has_retired: AtomicBool,
    /// The fingerprint is on disk.
    is_trusted: AtomicBool,
    /// A message was tried.
    is_checked: AtomicBool,
    is_wrong: AtomicBool,
}

/// The cipher of the partitions.
pub(super) struct Watched {
    state: Arc<State>,
    check_results: Sender<bool>,
    memory: Arc<dyn Recycler>,
}

/// Whether committed messages decrypt. It ends with the cipher.
pub(super) struct Evidence {
    state: Arc<State>,
    check_results: Receiver<bool>,
}

/// Tells the check what the node learns, and says why the node was asked to stop.
pub(crate) struct Watch(Arc<State>);

impl Watched {
    pub(super) fn new(
        keys: Vec<Key>,
        proof: Proof,
        has_retired: bool,
        memory: Arc<dyn Recycler>,
    ) -> (Arc<Self>, Evidence) {
        let state = Arc::new(State {
            keys,
            proven: OnceLock::new(),
            has_retired: has_retired.into(),
            is_trusted: (proof != Proof::None).into(),
            is_checked: (proof == Proof::Message).into(),
            is_wrong: false.into(),
        });
        let (sender, check_results) = channel::bounded(1);
        let watched = Self {
            state: Arc::clone(&state),
            check_results: sender,
            memory,
        };
        (
            Arc::new(watched),
            Evidence {
                state,
                check_results,
            },
        )
    }

    pub(super) fn key(&self) -> &Key {
        &self.state.keys[0]
    }
}

impl Cipher for Watched {
    fn encrypt(&self, text: &mut [u8]) -> Option<([u8; NONCE_BYTES], [u8; TAG_BYTES])> {
        self.key().encrypt(text)
    }

    fn decrypt(&self, nonce: &[u8; NONCE_BYTES], text: &mut [u8], tag: &[u8; TAG_BYTES]) -> bool {
        self.key().decrypt(nonce, text, tag)
    }

    fn previous(&self, number: usize) -> Option<&dyn Cipher> {
        Some(self.state.keys.get(number + 1)?)
    }

    fn keyed_hash(&self, value: u64) -> Option<u64> {
        self.key().keyed_hash(value)
    }

    fn buffer(&self, len: usize) -> ReadBuffer {
        ReadBuffer::recycled(len, &self.memory)
    }

    fn is_trusted(&self) -> bool {
        self.state.is_trusted.load(SeqCst) && !self.state.is_wrong.load(SeqCst)
    }

    fn on_committed(&self, batch: &[u8]) {
        if !self.state.is_checked.load(SeqCst)
            && let Some(found) = samples::key_of(&self.state.keys, batch)
            && self
                .state
                .record_check(found.map(|number| &self.state.keys[number]))
        {
            let _ = self.check_results.try_send(found.is_some());
        }
    }
}

impl State {
    /// Records which key decrypted a message, if any. Returns true for the first result, which is
    /// the only one that counts.
    fn record_check(&self, decrypting: Option<&Key>) -> bool {
        match decrypting {
            Some(key) => _ = self.proven.set(key.fingerprint().to_owned()),
            None if self.has_retired.load(SeqCst) => return false,
            None => {}
        }
        let is_first = !self.is_checked.swap(true, SeqCst);
        if is_first && decrypting.is_none() {
            self.is_wrong.store(true, SeqCst);
        }
        is_first
    }
}

impl Evidence {
    pub(super) fn watch(
        self,
        folder: &Path,
        status: &Arc<Status>,
        stop: &Post<Input>,
    ) -> io::Result<Watch> {
        let watch = Watch(Arc::clone(&self.state));
        let folder = folder.to_owned();
        let status = Arc::clone(status);
        let stop = stop.clone();
        let thread = thread::Builder::new().name("key-check".to_owned());
        thread.spawn(move || {
            if self.key_check(folder, &status) == Some(false) {
                error!("{SECTION}key {DOES_NOT_DECRYPT}; the node stops");
                stop.post(Input::Stop);
            }
        })?;
        Ok(watch)
    }

    /// Waits for the first message, and trusts the key as soon as that is safe. Returns whether the
    /// key is right, or `None` if the node has ended or the boot has already checked the key.
    fn key_check(&self, folder: PathBuf, status: &Status) -> Option<bool> {
        let state = &self.state;
        let mut search_at = Instant::now();
        if state.is_checked.load(SeqCst) && state.is_trusted.load(SeqCst) {
            return self.check_results.recv().ok();
        }
        if !state.is_trusted.load(SeqCst) {
            info!("sends wait until the key has decrypted a message, or the node is ready");
        }
        let key_check = loop {
            // Read first: a node that is ready has all its files.
            let is_ready = status.readiness().is_ready();
            if is_ready || search_at <= Instant::now() {
                if let Some(found) = samples::decrypting(&state.keys, &folder)
                    && state.record_check(found.first().copied())
                {
                    break Some(!found.is_empty());
                }
                search_at = Instant::now() + FOLDER_PAUSE;
            }
            match self.check_results.recv_timeout(READY_PAUSE) {
                Ok(decrypts) => break Some(decrypts),
                Err(RecvTimeoutError::Timeout) if is_ready => break None,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        };
        if key_check != Some(false) {
            self.trust(&folder);
        }
        key_check.or_else(|| self.check_results.recv().ok())
    }

    /// The fingerprint is durable before the first message is encrypted.
    fn trust(&self, folder: &Path) {
        let state = &self.state;
        let mut has_warned = false;
        // Without a message the node is ready, so its cluster has accepted its own key.
        let fingerprint = state
            .proven
            .get()
            .map_or(state.keys[0].fingerprint(), String::as_str);
        // The cipher and the watch hold the state for as long as the node runs.
        while !state.is_trusted.load(SeqCst) && Arc::strong_count(state) > 1 {
            match write_fingerprint(fingerprint, folder) {
                Ok(()) => state.is_trusted.store(true, SeqCst),
                Err(error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        warn!(%error, "sends wait until the key's fingerprint can be written");
                    }
                    thread::sleep(FOLDER_PAUSE);
                }
            }
        }
    }
}

impl Watch {
    /// Takes over from the core whether the cluster has retired a key, until a message is checked.
    #[inline]
    pub(crate) fn update(&self, core: &Core) {
        if !self.0.is_checked.load(SeqCst) && core.has_retired_key() {
            self.0.has_retired.store(true, SeqCst);
        }
    }

    /// Returns how the node ends if its key is wrong.
    pub(crate) fn refusal(&self) -> Option<NodeEnd> {
        self.0.is_wrong.load(SeqCst).then(|| NodeEnd::Halted {
            reason: format!("{SECTION}key {DOES_NOT_DECRYPT}"),
            advice: ADVICE,
            status: 1,
        })
    }
}
