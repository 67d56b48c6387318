//! Decides the durability of a new topic, and names the option that records its conversion.
//!
//! The official SDKs send `durability=replicated` even if the application has not chosen it, so
//! that value alone is no choice. A new topic is therefore `persisted`, unless its request has
//! [`ACCEPT_LOSS_ON_CRASH`] or the host's default is `replicated`.
//!
//! The primary writes its decision into the prepare as an explicit option. The defaults that apply
//! uses stay `replicated`: changing them would change existing topics when the journal is replayed,
//! and replicas of different releases would diverge (chapter 05, section 4.3.1).

use std::collections::BTreeMap;

use biplane_wire::Options;

use super::setting::{Durability, Setting, boolean};

/// A boolean key outside Apache Iggy's catalogue. If it is true, a new topic is `replicated` unless
/// the request asks for `persisted`. A crash of a majority may then lose acknowledged messages.
pub const ACCEPT_LOSS_ON_CRASH: &str = "accept_loss_on_crash";

/// A key outside the catalogue that only the primary sets. It is [`CONVERSION_RUNNING`] while a
/// `replicated` topic converts to `persisted`. Afterwards it stays, and is hidden from clients.
pub const CONVERSION: &str = "conversion";
/// See [`CONVERSION`].
pub const CONVERSION_RUNNING: &str = "running";
pub(crate) const CONVERSION_FINISHED: &str = "finished";
pub(crate) const DURABILITY_KEY: &str = "durability";

/// Returns the value of [`ACCEPT_LOSS_ON_CRASH`], or `None` if it is absent or invalid.
pub(super) fn accepts_loss(sent: &Options<'_>) -> Option<bool> {
    boolean(&sent.get(ACCEPT_LOSS_ON_CRASH)?)
}

/// Sets the durability in the `settings` of a new topic to `persisted`, unless the `sent` options
/// or the host's `default` opt out.
pub(crate) fn resolve_durability(
    settings: &mut BTreeMap<&'static str, Setting>,
    sent: &Options<'_>,
    default: Durability,
) {
    if default == Durability::Persisted && accepts_loss(sent) != Some(true) {
        let persisted = Setting::Durability(Durability::Persisted);
        settings.insert(persisted.key(), persisted);
    }
}
