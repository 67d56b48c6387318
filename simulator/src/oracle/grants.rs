//! O26: the committed metadata log gives no right that nobody meant to give. It is judged once, by
//! applying the whole log to a state of its own.

use std::collections::BTreeSet;

use biplane_metadata_plane::state::users::UserStatus;
use biplane_metadata_plane::state::{MetadataState, Prepared};
use biplane_wire::{ClientId, GroupId, Operation, PrepareHeader};

use super::committed::Committed;
use super::{GroupKey, Violation};

/// A user, a stream, and perhaps a topic.
type Entry = (u32, u32, Option<u32>);

fn entries(state: &MetadataState) -> BTreeSet<Entry> {
    let mut all = BTreeSet::new();
    for user in state.users().by_id().values() {
        for (stream, entry) in user.permissions.iter().flat_map(|it| &it.streams) {
            let topics = entry.topics.keys().copied().map(Some);
            all.extend(topics.chain([None]).map(|topic| (user.id, *stream, topic)));
        }
    }
    all
}

fn exists(state: &MetadataState, (_, stream, topic): Entry) -> bool {
    let stream = state.streams().by_id().get(&stream);
    stream.is_some_and(|it| topic.is_none_or(|topic| it.topics().contains_key(&topic)))
}

pub(crate) fn check(committed: &Committed) -> Result<(), Violation> {
    let key = GroupKey::METADATA;
    let mut state = MetadataState::with_root(crate::planes::ROOT, "");
    // The entries whose stream or topic did not exist after the previous op.
    let mut dangling = Vec::new();
    let mut before = BTreeSet::new();
    for prepare in committed.canon(key).into_iter().flat_map(|it| it.iter()) {
        let header = prepare.header::<PrepareHeader>();
        let (operation, client, user_id) = (header.operation(), header.client(), header.user_id());
        let fails = |text: &str| {
            let text = format!("op {} ({operation:?}) {text}", header.op());
            Err(Violation::new("O26 grants", GroupId::METADATA, text))
        };
        let user = state.users().by_id().get(&user_id);
        let is_request =
            !matches!(operation, Operation::Register | Operation::Logout) && user_id != 0;
        if is_request && user.is_none_or(|it| it.status != UserStatus::Active) {
            return fails("is ordered after the end of its user");
        }
        let (timestamp, body) = (header.timestamp(), prepare.body());
        // The logs of bare groups hold no metadata.
        let Ok(applied) = state.apply(&Prepared {
            operation,
            client,
            user_id,
            timestamp,
            body,
        }) else {
            return Ok(());
        };
        let now = entries(&state);
        if operation == Operation::UpdatePermissions && applied.code() == 0 && client == ClientId(0)
        {
            if !now.is_subset(&before) {
                return fails("removes a grant, and adds another");
            }
            if before.difference(&now).any(|it| exists(&state, *it)) {
                return fails("removes a grant whose stream or topic exists");
            }
        }
        if let Some(entry) = dangling.iter().find(|it| exists(&state, **it)) {
            return fails(&format!("creates what the old grant {entry:?} names"));
        }
        dangling = Vec::from_iter(now.iter().copied().filter(|it| !exists(&state, *it)));
        before = now;
    }
    Ok(())
}
