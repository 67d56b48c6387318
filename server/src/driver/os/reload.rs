//! Values that are read from files, and read again when the files change or at SIGHUP.
//!
//! One thread of the process polls the files' metadata. Unlike file notifications, that follows
//! the symbolic links that Kubernetes and certbot swap. A reader of a value makes no system call.

use std::fmt::{self, Display};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{self, Thread};
use std::time::Duration;

use parking_lot::Mutex;
use tracing::{info, warn};

/// Time between two polls. Files must be equal at two in a row, so none is read half written.
const PERIOD: Duration = Duration::from_secs(1);
/// The code of the warning about a file that cannot be used.
pub(crate) const FAILED: &str = "reload_failed";

static WATCHED: Mutex<Vec<Weak<dyn Watch>>> = Mutex::new(Vec::new());
static THREAD: OnceLock<Option<Thread>> = OnceLock::new();
static IS_REQUESTED: AtomicBool = AtomicBool::new(false);

/// Inode, size and change time of each file that exists.
type Stamps = Vec<Option<(u64, u64, i64, i64)>>;
type Load<T> = Box<dyn Fn(Option<&T>) -> Result<T, String> + Send + Sync>;

/// The last value that could be loaded.
pub(crate) struct Reloaded<T> {
    /// The configuration key.
    pub(crate) key: &'static str,
    files: Vec<PathBuf>,
    load: Load<T>,
    value: Mutex<Arc<T>>,
    /// At the last poll, and before the last load that succeeded.
    stamps: Mutex<(Stamps, Stamps)>,
    failure: Mutex<Option<String>>,
}

trait Watch: Send + Sync {
    fn poll(&self, is_requested: bool);
    fn failure(&self) -> Option<String>;

    /// The code of the warning about a failure.
    fn code(&self) -> &'static str {
        FAILED
    }
}

fn stamps(files: &[PathBuf]) -> Stamps {
    let found = files.iter().map(|file| file.metadata().ok());
    let stamp = |it: std::fs::Metadata| (it.ino(), it.len(), it.ctime(), it.ctime_nsec());
    found.map(|it| it.map(stamp)).collect()
}

impl<T: Send + Sync + 'static> Reloaded<T> {
    /// Loads the first value. Later calls of `load` get the value in use.
    pub(crate) fn new<E: Display>(
        key: &'static str,
        files: Vec<PathBuf>,
        load: impl Fn(Option<&T>) -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, E> {
        let before = stamps(&files);
        // A pipe can be read only once.
        let is_watched = !files.is_empty() && files.iter().all(|it| it.is_file() || !it.exists());
        let this = Arc::new(Self {
            key,
            files,
            value: Mutex::new(Arc::new(load(None)?)),
            load: Box::new(move |old| load(old).map_err(|error| error.to_string())),
            stamps: Mutex::new((before.clone(), before)),
            failure: Mutex::default(),
        });
        if is_watched {
            WATCHED.lock().push(Arc::<Self>::downgrade(&this));
            THREAD.get_or_init(start);
        }
        Ok(this)
    }

    pub(crate) fn get(&self) -> Arc<T> {
        Arc::clone(&self.value.lock())
    }
}

impl<T: Send + Sync + 'static> Watch for Reloaded<T> {
    fn poll(&self, is_requested: bool) {
        let (now, (polled, loaded)) = (stamps(&self.files), &mut *self.stamps.lock());
        let is_settled = std::mem::replace(polled, now.clone()) == now;
        // A failure may pass without a change of the files.
        let is_stale = now != *loaded || self.failure().is_some();
        if !(is_requested || is_settled && is_stale) {
            return;
        }
        match (self.load)(Some(&self.get())) {
            Ok(value) => {
                *self.value.lock() = Arc::new(value);
                (*loaded, *self.failure.lock()) = (now, None);
                info!(key = self.key, "reloaded");
            }
            Err(error) => {
                let text = format!("{} is not reloaded and stays as it was: {error}", self.key);
                let known = self.failure.lock().replace(text.clone());
                if is_requested || known.as_ref() != Some(&text) {
                    warn!("{text}");
                }
            }
        }
    }

    fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }
}

impl<T> fmt::Debug for Reloaded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.key)
    }
}

/// A rule about values that are reloaded. It is checked at every poll, after the values
/// that were made before it, and counts among the [`failures`] while it is broken.
pub(crate) struct Check {
    code: &'static str,
    broken: Box<dyn Fn() -> Option<String> + Send + Sync>,
    failure: Mutex<Option<String>>,
}

impl Check {
    /// Checks for the first time.
    pub(crate) fn new<E: Display>(
        code: &'static str,
        rule: impl Fn() -> Result<(), E> + Send + Sync + 'static,
    ) -> Arc<Self> {
        let this = Arc::new(Self {
            code,
            broken: Box::new(move || rule().err().map(|error| error.to_string())),
            failure: Mutex::default(),
        });
        this.poll(false);
        WATCHED.lock().push(Arc::<Self>::downgrade(&this));
        this
    }
}

impl fmt::Debug for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code)
    }
}

impl Watch for Check {
    fn code(&self) -> &'static str {
        self.code
    }

    fn poll(&self, is_requested: bool) {
        let broken = (self.broken)();
        let known = std::mem::replace(&mut *self.failure.lock(), broken.clone());
        if let Some(text) = broken.filter(|text| is_requested || known.as_ref() != Some(text)) {
            warn!("{text}");
        }
    }

    fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }
}

/// Drops the entries whose values are gone, and returns the others.
pub(crate) fn living<T: ?Sized>(list: &Mutex<Vec<Weak<T>>>) -> Vec<Arc<T>> {
    let mut list = list.lock();
    list.retain(|it| it.strong_count() > 0);
    list.iter().filter_map(Weak::upgrade).collect()
}

fn start() -> Option<Thread> {
    let started = thread::Builder::new().name("reload".to_owned()).spawn(|| {
        loop {
            thread::park_timeout(PERIOD);
            let is_requested = IS_REQUESTED.swap(false, Ordering::AcqRel);
            living(&WATCHED).iter().for_each(|it| it.poll(is_requested));
        }
    });
    let started = started.inspect_err(|error| warn!(%error, "no thread to reload files"));
    started.ok().map(|it| it.thread().clone())
}

/// Reloads everything now, changed or not.
pub(crate) fn request() {
    IS_REQUESTED.store(true, Ordering::Release);
    THREAD.get().into_iter().flatten().for_each(Thread::unpark);
}

/// A warning's code and sentence for each unusable file and each broken rule.
pub(crate) fn failures() -> Vec<(&'static str, String)> {
    let all = living(&WATCHED);
    all.iter()
        .filter_map(|watch| Some((watch.code(), watch.failure()?)))
        .collect()
}
