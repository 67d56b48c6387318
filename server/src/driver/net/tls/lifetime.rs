//! The expiry of the chains that listeners show now, for the metric and the warning.

use std::sync::{Arc, Weak};

use futures_rustls::rustls::sign::CertifiedKey;
use parking_lot::Mutex;

use super::expiry::Expiry;
use super::served::Served;
use super::trust::Bundle;
use crate::driver::os::reload::{self, Check, Reloaded};

static ALL: Mutex<Vec<Weak<Lifetime>>> = Mutex::new(Vec::new());

/// Follows the reloads of one listener's chain and `ca_file`.
struct Lifetime {
    served: Arc<Served>,
    authorities: Option<Arc<Reloaded<Bundle>>>,
    /// Spares the node's loop the signature checks at each scrape.
    last: Mutex<Option<Computed>>,
}

struct Computed {
    chain: Arc<CertifiedKey>,
    bundle: Option<Arc<Bundle>>,
    expiry: Option<Expiry>,
}

impl Lifetime {
    fn expiry(&self) -> Option<Expiry> {
        let chain = self.served.get();
        let bundle = self.authorities.as_ref().map(|file| file.get());
        let mut last = self.last.lock();
        if let Some(last) = &*last
            && Arc::ptr_eq(&last.chain, &chain)
            && last.bundle.as_ref().map(Arc::as_ptr) == bundle.as_ref().map(Arc::as_ptr)
        {
            return last.expiry;
        }
        let expiry = Expiry::of(&chain.cert, Bundle::certificates(bundle.as_deref()));
        *last = Some(Computed {
            chain,
            bundle,
            expiry,
        });
        expiry
    }
}

/// Lists the chain in [`expiries`], and warns once it has expired, while the result lives.
pub(super) fn watch(served: Arc<Served>, authorities: Option<Arc<Reloaded<Bundle>>>) -> Arc<Check> {
    let lifetime = Arc::new(Lifetime {
        served,
        authorities,
        last: Mutex::default(),
    });
    ALL.lock().push(Arc::downgrade(&lifetime));
    Check::new("certificate_expired", move || {
        match lifetime.expiry().filter(Expiry::has_passed) {
            Some(expiry) => Err(format!("{}: {expiry}", lifetime.served.key)),
            None => Ok(()),
        }
    })
}

/// When the chains in use expire, in seconds since the epoch, and the lifetime of the certificate
/// that expires then, by their section of the configuration. Of several nodes in one process the
/// earliest counts.
pub(crate) fn expiries() -> Vec<(&'static str, i64, i64)> {
    let row = |lifetime: &Arc<Lifetime>| {
        let section = lifetime.served.key.split('.').next()?;
        let expiry = lifetime.expiry()?;
        Some((section, expiry.at, expiry.lifetime))
    };
    let mut all: Vec<_> = reload::living(&ALL).iter().filter_map(row).collect();
    all.sort_unstable();
    all.dedup_by_key(|(section, ..)| *section);
    all
}
