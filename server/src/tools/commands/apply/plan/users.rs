//! Plans the users and their rights.
//!
//! Permissions name streams and topics by id. A *stale* right names an id that nothing has: an SDK
//! has granted it in advance, or an older release has kept it after a deletion. It grants nothing
//! until a new stream or topic takes the id. So it is no difference, but a plan that creates one
//! first takes the stale rights from the listed users.

use std::collections::BTreeMap;

use biplane_metadata_plane::state::permissions::Action;
use serde_json::Value;

use super::Plan;
use crate::tools::commands::apply::change::{Change, Subject, Work};
use crate::tools::commands::apply::file::{Declaration, Located, User};
use crate::tools::commands::apply::inventory::{Inventory, is_root};
use crate::tools::commands::rights::Scope;
use crate::tools::commands::rights::named::{NamedRights, ScopeIds};
use crate::tools::commands::user;
use crate::tools::connect::{Cluster, Outcome};

const LOSES_RIGHTS: &str = "the user loses rights";

pub(super) fn plan(
    plan: &mut Plan,
    cluster: &Cluster,
    inventory: &Inventory,
    declaration: &Declaration,
) -> Outcome<()> {
    let Some(users) = inventory.users(cluster)? else {
        if let Some(line) = declaration.users.values().map(|user| user.line).min() {
            let cause = "this user may not see all users and streams, and so cannot compare rights";
            plan.refuse(line, cause.to_owned());
        }
        return Ok(());
    };
    let ids = inventory.scope_ids();
    let creates =
        |change: &Change| matches!(change.work, Work::CreateStream | Work::CreateTopic { .. });
    if plan.changes.iter().any(creates) {
        let later = std::mem::take(&mut plan.changes);
        drop_stale_rights(plan, inventory, &ids, declaration, &users)?;
        plan.changes.extend(later);
    }
    for (name, wanted) in &declaration.users {
        for Located { line, value: scope } in &wanted.value.scopes {
            if !ids.contains(scope) && !is_declared(declaration, scope) {
                let cause = format!("neither the file nor the cluster has {}", subject_of(scope));
                plan.refuse(*line, cause);
            }
        }
        let change = match users.get(name) {
            Some(record) => alter(plan, inventory, &ids, (name, wanted), record),
            None => Some(create(plan, name, wanted)),
        };
        if let Some(change) = change {
            plan.add(inventory, Action::ManageUsers, wanted.line, change);
        }
    }
    for (name, record) in &users {
        if !declaration.users.contains_key(name) && !is_root(record) {
            plan.unlisted.push(Subject::user(name));
        }
    }
    Ok(())
}

fn is_declared(declaration: &Declaration, scope: &Scope) -> bool {
    let topics = declaration.streams.get(&scope.stream);
    topics.is_some_and(|topics| scope.topic.iter().all(|it| topics.value.contains_key(it)))
}

fn subject_of(scope: &Scope) -> Subject {
    match &scope.topic {
        Some(topic) => Subject::topic(&scope.stream, topic),
        None => Subject::stream(&scope.stream),
    }
}

fn drop_stale_rights(
    plan: &mut Plan,
    inventory: &Inventory,
    ids: &ScopeIds,
    declaration: &Declaration,
    users: &BTreeMap<String, Value>,
) -> Outcome<()> {
    for (name, record) in users {
        let (rights, stale) = NamedRights::of(&record["permissions"], ids);
        if stale.is_empty() {
            continue;
        }
        let listed = declaration.users.get(name);
        let Some(listed) = listed.filter(|_| !inventory.is_caller(record)) else {
            plan.warnings.push(format!(
                "user {name:?} has rights to an unused id, which only 0.8.0 and Apache Iggy pass \
                 to a new stream or topic that gets it; `biplane user grant --only` replaces them"
            ));
            continue;
        };
        let work = Work::DropStaleRights {
            seen: record.clone(),
            permissions: rights.permissions(ids)?,
        };
        let mut change = Change::new(Subject::user(name), work);
        change.revoked = stale;
        change.risks.push(LOSES_RIGHTS.to_owned());
        plan.add(inventory, Action::ManageUsers, listed.line, change);
    }
    Ok(())
}

fn create(plan: &mut Plan, name: &str, wanted: &Located<User>) -> Change {
    let subject = Subject::user(name);
    plan.check_new_name(wanted.line, &subject, user::username);
    let rights = wanted.value.rights.clone();
    let granted = rights.beyond(&NamedRights::default());
    let mut change = Change::new(subject, Work::CreateUser { rights });
    change.granted = granted;
    change
}

fn alter(
    plan: &mut Plan,
    inventory: &Inventory,
    ids: &ScopeIds,
    (name, wanted): (&str, &Located<User>),
    record: &Value,
) -> Option<Change> {
    let (present, _) = NamedRights::of(&record["permissions"], ids);
    let rights = &wanted.value.rights;
    if present == *rights {
        return None;
    }
    if is_root(record) {
        let cause = format!("user {name:?} is root, whose rights cannot change");
        plan.refuse(wanted.line, cause);
    } else if inventory.is_caller(record) {
        let cause = format!("user {name:?} cannot change their own rights; log in as another user");
        plan.refuse(wanted.line, cause);
    }
    let work = Work::SetRights {
        seen: record.clone(),
        rights: rights.clone(),
    };
    let mut change = Change::new(Subject::user(name), work);
    change.granted = rights.beyond(&present);
    change.revoked = present.beyond(rights);
    if !change.revoked.is_empty() {
        change.risks.push(LOSES_RIGHTS.to_owned());
    }
    Some(change)
}
