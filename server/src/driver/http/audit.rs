//! The audit lines that only the listener can cause: the core sees neither the address of a refused
//! credential, nor the routes that are no request of the client protocol.

use super::Web;
use super::ask::owned;
use super::call::{Call, Caller, Head};
use super::route::Endpoint;
use crate::core::audit::AuditResult;
use crate::core::audit::logins::PresentedCredential;
use crate::driver::connection::ClientEvent;
use crate::driver::queries::question::Question;

/// Returns the permission that a route needs, unless the core logs its refusal.
pub(super) fn right_for(endpoint: Endpoint) -> Option<&'static str> {
    use Endpoint as E;
    Some(match endpoint {
        E::Status | E::StatusGroups | E::StatusMembers | E::StatusTopics | E::StatusConsumers => {
            "read_servers"
        }
        E::EvictClient | E::Drain | E::Undrain | E::Lead | E::ConfirmEmpty => "manage_servers",
        E::Freeze
        | E::Thaw
        | E::BackupMetadata
        | E::BackupSurvey
        | E::BackupBatches
        | E::BackupCompletion => "manage_servers, manage_users and manage_streams",
        E::Send | E::Ingest | E::IngestBatches => "send_messages",
        E::StoreOffset | E::DeleteOffset | E::Acknowledge => "poll_messages",
        E::SeekGroup => "manage_topic",
        _ => return None,
    })
}

impl Web {
    pub(super) async fn audit(
        &self,
        endpoint: Endpoint,
        call: &Call,
        caller: &Caller,
        detail: String,
        audit_result: AuditResult,
    ) {
        // The actions have the names of the client protocol, where that has one.
        let (action, names) = match endpoint {
            Endpoint::Send | Endpoint::Ingest | Endpoint::IngestBatches => {
                ("send_messages".to_owned(), 2)
            }
            Endpoint::StoreOffset | Endpoint::Acknowledge => {
                ("store_consumer_offset".to_owned(), 2)
            }
            Endpoint::DeleteOffset => ("delete_consumer_offset".to_owned(), 2),
            Endpoint::SeekGroup => ("seek_group".to_owned(), 3),
            other => (format!("{other:?}"), 0),
        };
        let path = (0..names)
            .filter_map(|index| call.identifier(index).ok())
            .map(owned)
            .collect();
        let by = caller.at(&call.head);
        self.events
            .send(ClientEvent::Question(Question::Audit {
                by,
                action,
                path,
                detail,
                audit_result,
            }))
            .await;
    }

    pub(super) async fn audit_login(&self, head: &Head, shown: PresentedCredential) {
        let question = Question::LoginRefused(shown, head.client);
        self.events.send(ClientEvent::Question(question)).await;
    }

    /// Classifies a refused bearer token for the audit log.
    pub(super) fn shown(&self, token: &str) -> PresentedCredential {
        match self.tokens.genuine(token) {
            Some(own) if own.issued.expires < self.status.now_seconds() => {
                PresentedCredential::Expired(own.issued)
            }
            Some(own) => PresentedCredential::Issued(own.issued),
            None => PresentedCredential::token(token),
        }
    }
}
