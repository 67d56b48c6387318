//! Keeps a second writer out of a bucket, which has no locks.
//!
//! A run writes `leases/ID.claim` and then lists that folder. Of two runs at least one sees the
//! other, and withdraws. The holder rewrites `leases/ID.alive` now and then. When it has been
//! silent for long, by the store's clock, another run removes its claim and lists the folder again.
//!
//! A renewal writes first and then looks for the claim, which is never written twice. So either the
//! holder learns that its claim is gone, or the other run sees the renewal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime};

use jiff::Timestamp;
use parking_lot::Mutex;

use super::objects::{Condition, Objects};
use super::retry::{Permit, RetryPolicy, with_jitter};
use crate::tools::store::StoreError;
use crate::tools::words;

const FOLDER: &str = "leases";
const CLAIM: &str = ".claim";
const ALIVE: &str = ".alive";
const RENEW_EVERY: Duration = Duration::from_secs(5);
/// How long after a renewal the holder may begin a change.
const VALID_FOR: Duration = Duration::from_secs(15);
/// The silence after which a lease may be taken away.
const EXPIRES_AFTER: Duration = Duration::from_secs(30);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Renewals in a row that may be too slow to be of use.
const RENEWALS_MAX: usize = 3;
const BUCKET_FULL: &str = "The bucket has no room even for a lease, without which this run can \
    remove nothing: raise its quota, or expire noncurrent versions, and then run again, if need be \
    with a lower --keep. Delete no object of the backup by hand";

/// Held until it is dropped.
pub(super) struct Lease {
    claim: Arc<Claim>,
    /// The thread that renews it, and what ends that thread when dropped.
    renewer: Option<(JoinHandle<()>, Sender<()>)>,
}

impl Lease {
    /// Waits for `timeout`, and longer while it is unclear whether another run is alive.
    pub(super) fn take(objects: &Arc<Objects>, timeout: Duration) -> Result<Self, StoreError> {
        let began = Instant::now();
        let mut seen = LastWrites::new();
        let mut is_contested = false;
        let mut has_told = false;
        let mut pause = PAUSE_MIN;
        loop {
            let claim = Claim::new(objects)?;
            let other_writers = claim.other_writers()?;
            if other_writers.as_ref().is_some_and(LastWrites::is_empty) {
                return Ok(Self::hold(claim));
            }
            drop(claim);
            let other_writers = other_writers.unwrap_or_default();
            let has_renewed = |(id, sign)| seen.get(id).is_some_and(|earlier| earlier < sign);
            is_contested |= other_writers.iter().any(has_renewed);
            let waited = began.elapsed();
            if waited >= timeout && (is_contested || waited > 2 * EXPIRES_AFTER) {
                return Err(StoreError::InUse(objects.place()));
            }
            if pause == PAUSE_MAX && !std::mem::replace(&mut has_told, true) {
                words::complain(format_args!(
                    "another run has a lease on {}; this one goes on when that ends, or \
                     {EXPIRES_AFTER:?} after it was killed",
                    objects.place()
                ));
            }
            seen = other_writers;
            thread::sleep(with_jitter(pause));
            pause = PAUSE_MAX.min(pause + PAUSE_MIN);
        }
    }

    fn hold(claim: Claim) -> Self {
        let claim = Arc::new(claim);
        let renewed = Arc::clone(&claim);
        let (stop, stopped) = mpsc::channel();
        let renewer = thread::spawn(move || {
            while stopped.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
                // After a failure, the next change renews by itself or fails.
                if let Err(StoreError::Overtaken(_)) = renewed.renew(RetryPolicy::Brief) {
                    return;
                }
            }
        });
        Self {
            claim,
            renewer: Some((renewer, stop)),
        }
    }
}

impl Permit for Lease {
    fn check(&self) -> Result<(), StoreError> {
        for _ in 0..RENEWALS_MAX {
            if self.claim.is_valid() {
                return Ok(());
            }
            self.claim.renew(RetryPolicy::Full)?;
        }
        let why = "the store answers too slowly to keep a lease".to_owned();
        self.claim
            .is_valid()
            .then_some(())
            .ok_or_else(|| StoreError::Unavailable(self.claim.objects.place(), why))
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some((renewer, stop)) = self.renewer.take() {
            drop(stop);
            let _ = renewer.join();
        }
    }
}

/// When each run last wrote, by the name of its objects without their endings.
type LastWrites = BTreeMap<String, Timestamp>;

/// One attempt to get the lease. Its objects go when it is dropped.
struct Claim {
    objects: Arc<Objects>,
    id: String,
    /// When the last renewal began; `None` once the claim is lost. The first clock may stand still
    /// while the machine sleeps, and the second can be set.
    renewed_at: Mutex<Option<(Instant, SystemTime)>>,
}

impl Claim {
    fn new(objects: &Arc<Objects>) -> Result<Self, StoreError> {
        let number = getrandom::u64();
        let number = number.map_err(|error| StoreError::Setting(error.to_string()))?;
        let claim = Self {
            objects: Arc::clone(objects),
            id: format!("{FOLDER}/{number:016x}"),
            renewed_at: Mutex::new(Some((Instant::now(), SystemTime::now()))),
        };
        match objects.put(&claim.name(CLAIM), &[], Condition::None, RetryPolicy::Full) {
            Err(StoreError::Full(place, why)) => {
                Err(StoreError::Full(place, format!("{why}. {BUCKET_FULL}")))
            }
            written => written.map(|_| claim),
        }
    }

    fn name(&self, ending: &str) -> String {
        format!("{}{ending}", self.id)
    }

    /// Removes the expired claims, and returns the other runs that may be alive. `None` if this
    /// claim is not listed.
    fn other_writers(&self) -> Result<Option<LastWrites>, StoreError> {
        let mut removed = Vec::new();
        loop {
            let listed = self.objects.list(FOLDER)?;
            let mut signs = LastWrites::new();
            for object in &listed {
                let name = &object.entry.name;
                if let Some(id) = name.strip_suffix(CLAIM).or(name.strip_suffix(ALIVE)) {
                    let sign = signs.entry(id.to_owned()).or_insert(object.written_at);
                    *sign = object.written_at.max(*sign);
                }
            }
            let Some(now) = signs.remove(&self.id) else {
                return Ok(None);
            };
            let is_silent = |sign: &Timestamp| {
                now.as_second() - sign.as_second() > EXPIRES_AFTER.as_secs() as i64
            };
            let mut must_list_again = false;
            for (id, _) in signs.iter().filter(|(_, sign)| is_silent(sign)) {
                let claim = format!("{id}{CLAIM}");
                let is_claimed = listed.iter().any(|object| object.entry.name == claim);
                if !is_claimed {
                    self.objects
                        .delete(&format!("{id}{ALIVE}"), RetryPolicy::Full)?;
                } else if removed.contains(&claim) {
                    let why = "the store lists an object that was deleted".to_owned();
                    return Err(StoreError::Request(self.objects.place(), why));
                } else {
                    self.objects.delete(&claim, RetryPolicy::Full)?;
                    removed.push(claim);
                    must_list_again = true;
                }
            }
            if !must_list_again {
                signs.retain(|_, sign| !is_silent(sign));
                return Ok(Some(signs));
            }
        }
    }

    fn is_valid(&self) -> bool {
        self.renewed_at.lock().is_some_and(|(steady, wall)| {
            steady.elapsed() < VALID_FOR && wall.elapsed().is_ok_and(|age| age < VALID_FOR)
        })
    }

    fn renew(&self, retry_policy: RetryPolicy<'_>) -> Result<(), StoreError> {
        let began = (Instant::now(), SystemTime::now());
        self.objects
            .put(&self.name(ALIVE), &[], Condition::None, retry_policy)?;
        let is_held = self.objects.get(&self.name(CLAIM), retry_policy)?.is_some();
        let mut renewed_at = self.renewed_at.lock();
        *renewed_at = renewed_at.and(is_held.then_some(began));
        renewed_at
            .map(drop)
            .ok_or_else(|| StoreError::Overtaken(self.objects.place()))
    }
}

impl Drop for Claim {
    /// Removes the claim's objects. Any that cannot be removed expire later.
    fn drop(&mut self) {
        let delete = |ending| self.objects.delete(&self.name(ending), RetryPolicy::Brief);
        let _ = delete(CLAIM).and_then(|()| delete(ALIVE));
    }
}
