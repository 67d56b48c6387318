//! Answers what the HTTP listener asks beside the client protocol.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use biplane_wire::{ErrorCode, GroupId, Operation, ReplicaId};

use super::Node;
use super::limit_gauges::{self, PeerQueues};
use crate::core::audit::requests::Names;
use crate::core::audit::{AuditEvent, AuditResult};
use crate::core::monitor::usage::UsageQuery;
use crate::core::monitor::{OperatorWarning, Planes};
use crate::core::write_preconditions::members;
use crate::core::{Identified, Input, Steering, may_read_servers, send_target, user_of};
use crate::driver::net::tls;
use crate::driver::observe;
use crate::driver::os::reload;
use crate::driver::os::runtime::Sender;
use crate::driver::peer::Mesh;
use crate::driver::queries::node_report::{self, LinkReport, NodeReport, Usage};
use crate::driver::queries::question::{OwnedIdentifier, Question, Status};
use crate::driver::storage::file_disk::FileDisk;

/// What the answers need beyond the core.
#[derive(Default)]
pub(super) struct Questions {
    pub(super) status: Arc<Status>,
    /// Credentials that the core is checking, by number.
    identifying: HashMap<u64, Sender<Result<Identified, ErrorCode>>>,
    evicting: HashMap<u64, Sender<Result<(), ErrorCode>>>,
    pub(super) exports: super::exports::Exports,
    /// Reports that wait until no other thread has a shard.
    pub(super) postponed: Vec<Question>,
    /// See [`crate::config::Config::security_warnings`].
    pub(super) security_warnings: Vec<String>,
    next_number: u64,
    corrupt_prepares_max: u64,
}

impl Questions {
    pub(super) fn evicted(&mut self, number: u64, result: Result<(), ErrorCode>) {
        if let Some(answer) = self.evicting.remove(&number) {
            let _ = answer.try_send(result);
        }
    }

    /// Where the answer to this credential goes; closed once its caller has gone.
    pub(super) fn answer_of(&self, number: u64) -> Option<Sender<Result<Identified, ErrorCode>>> {
        self.identifying.get(&number).cloned()
    }

    pub(super) fn identified(&mut self, number: u64, owner: Result<Identified, ErrorCode>) {
        if let Some(answer) = self.identifying.remove(&number) {
            let _ = answer.try_send(owner);
        }
    }
}

impl Node {
    /// A caller that has gone away needs no answer.
    pub(super) fn answer(&mut self, question: Question) {
        let metadata = self.core.metadata();
        let may_read = |account| may_read_servers(metadata, user_of(metadata, account)?.id);
        let may_inspect = |account| match may_read(account) {
            // The refilled metadata may know the user.
            Err(_) if metadata.is_recovering() => Err(ErrorCode::TransientNotAccepted),
            allowed => allowed,
        };
        let may_list = |account| {
            if metadata.is_recovering() {
                Err(ErrorCode::TransientNotAccepted)
            } else {
                may_read(account)
            }
        };
        let may_see = |account: crate::core::Account, query: &UsageQuery| match may_list(account) {
            Err(ErrorCode::Unauthorized) if query.is_readable_by(metadata, account.id) => Ok(()),
            allowed => allowed,
        };
        match question {
            Question::Report { .. }
            | Question::Groups { .. }
            | Question::BesideIggy(Operation::PurgeStream | Operation::PurgeTopic, ..)
            | Question::Usage(..)
            | Question::Topics(..)
            | Question::Consumers(..)
                if self.core.planes().is_none() =>
            {
                self.questions.postponed.push(question);
            }
            Question::Export(export, answer) => {
                if let Some(input) = self.questions.exports.begin(export, answer) {
                    self.step(input);
                }
            }
            Question::Identify {
                credential,
                check,
                answer,
            } => {
                self.questions.next_number += 1;
                let number = self.questions.next_number;
                self.questions.identifying.insert(number, answer);
                self.step(check(number, credential));
            }
            Question::Members(account, answer) => {
                let _ = answer.try_send(may_inspect(account).map(|()| self.core.members()));
            }
            Question::Logins(account, user, answer) => {
                let user = user.get().ok_or(ErrorCode::InvalidIdentifier);
                let count = user.and_then(|user| self.core.count_logins(account, user));
                let _ = answer.try_send(count);
            }
            Question::Evict(account, evictee, answer) => {
                self.questions.next_number += 1;
                let number = self.questions.next_number;
                self.questions.evicting.insert(number, answer);
                self.step(Input::Evict(number, account, evictee));
            }
            Question::LoginRefused(shown, address) => {
                let (actor, audit_result) = shown.explain(metadata, Some(address));
                self.core
                    .audit(&actor, &AuditEvent::new("login", ""), audit_result);
            }
            Question::Audit {
                by,
                action,
                path,
                detail,
                audit_result,
            } => {
                let path = Vec::from_iter(path.iter().filter_map(OwnedIdentifier::get));
                let event = AuditEvent::new(&action, Names(metadata.state()).path(&path));
                let actor = by.actor(metadata);
                self.core
                    .audit(&actor, &event.with_detail(detail), audit_result);
            }
            Question::Steer(by, steering, answer) => {
                let objection = self.core.check_command(by.account, steering);
                if objection == Ok(None) {
                    if !self.core.is_in_effect(steering) {
                        let actor = by.actor(metadata);
                        self.core
                            .audit(&actor, &audit_event_of(steering), AuditResult::Done);
                    }
                    self.step(Input::Steer(steering));
                }
                let _ = answer.try_send(objection);
            }
            Question::Ambiguity(path, answer) => {
                let _ = answer.try_send(Ok(path.ambiguity(metadata.state())));
            }
            Question::BlockingMembers {
                account,
                path,
                created_at,
                answer,
            } => {
                let path = Vec::from_iter(path.iter().filter_map(OwnedIdentifier::get));
                let user = user_of(metadata, account).ok();
                let found =
                    user.and_then(|it| members::describe(metadata, it.id, &path, created_at));
                let _ = answer.try_send(Ok(found));
            }
            Question::BesideIggy(operation, stream, topic, answer) => {
                let topic = topic.as_ref().and_then(OwnedIdentifier::get);
                let check = |it| {
                    self.core
                        .refusal_beside_iggy(operation, &it, topic.as_ref())
                };
                let _ = answer.try_send(stream.get().map_or(Ok(None), check));
            }
            Question::Contexts {
                stream,
                topic,
                only,
                answer,
            } => {
                let names = stream.get().zip(topic.get());
                let found = names.map(|(stream, topic)| {
                    crate::core::partition_contexts(metadata, &stream, &topic, only)
                });
                let _ = answer.try_send(found.unwrap_or_default());
            }
            Question::Primaries {
                stream,
                topic,
                only,
                answer,
            } => {
                let _ = answer.try_send(self.primaries(&stream, &topic, only));
            }
            Question::MaySend {
                user_id,
                stream,
                topic,
                answer,
            } => {
                let names = stream
                    .get()
                    .zip(topic.get())
                    .ok_or(ErrorCode::ResourceNotFound);
                let target = names
                    .and_then(|(stream, topic)| send_target(metadata, user_id, &stream, &topic));
                let _ = answer.try_send(target.map(|(_, topic)| topic.settings().durability));
            }
            Question::Report { account, answer } => {
                let allowed = account.map_or(Ok(()), may_inspect);
                // Operators act on this answer, so it is not a few ticks old.
                self.step(Input::CheckHealth);
                let _ = answer.try_send(allowed.map(|()| Box::new(self.report())));
            }
            Question::Groups {
                account,
                query,
                answer,
            } => {
                let _ =
                    answer.try_send(may_list(account).map(|()| self.planes().group_page(&query)));
            }
            Question::Usage(account, answer) => {
                let with_names = may_list(account).is_ok();
                let _ = answer.try_send(Usage::of(
                    self.planes(),
                    self.core.traffic(),
                    self.core.consumer_stalls(),
                    self.core.expiring_tokens(),
                    with_names,
                ));
            }
            Question::Topics(account, query, answer) => {
                let page = |()| self.planes().topic_page(&query, self.core.traffic());
                let _ = answer.try_send(may_see(account, &query).and_then(page));
            }
            Question::Consumers(account, query, answer) => {
                let page = |()| {
                    Ok(self
                        .core
                        .consumer_stalls()
                        .add_to(self.planes().consumer_page(&query)?))
                };
                let _ = answer.try_send(may_see(account, &query).and_then(page));
            }
        }
    }

    fn primaries(
        &self,
        stream: &OwnedIdentifier,
        topic: &OwnedIdentifier,
        only: Option<u32>,
    ) -> Option<BTreeSet<ReplicaId>> {
        let streams = self.core.metadata().state().streams();
        let (stream, topic) = streams.topic(&stream.get()?, &topic.get()?).ok()?;
        let primary_of = |id| {
            let group = GroupId::partition(stream.id, topic.id, id)?;
            let (_, primary) = self.core.partition_plane(group)?.route(group)?;
            Some(primary)
        };
        match only {
            Some(id) => Some([primary_of(id)?].into()),
            None => topic
                .partitions
                .iter()
                .map(|partition| primary_of(partition.id))
                .collect(),
        }
    }

    fn planes(&self) -> Planes<'_> {
        self.core.planes().expect("a report waits for all shards")
    }

    fn report(&mut self) -> NodeReport {
        let (mut core, mesh) = (self.core.report(self.planes()), self.mesh.as_ref());
        let failed =
            |(code, text)| OperatorWarning::new(code, text, "correct the file before a restart");
        core.warnings
            .extend(reload::failures().into_iter().map(failed));
        core.warnings.extend(observe::log_space().warnings());
        core.warnings
            .extend(self.disk.as_ref().and_then(FileDisk::warning));
        core.warnings.extend(self.compressor.warnings());
        let ignored = self.questions.security_warnings.iter().map(|text| {
            let advice = "correct or remove the setting, run `biplane config check`, and restart";
            OperatorWarning::new("security_setting_ignored", text.clone(), advice)
        });
        core.warnings.extend(ignored);
        if let Some(mesh) = mesh {
            core.warnings.extend(mesh.refusals().warnings());
            core.reasons = mesh.refusals().explain(core.reasons);
        }
        let peers = self.identity.roster.iter();
        let links: Vec<LinkReport> = peers
            .filter(|peer| peer.replica != self.identity.replica)
            .map(|peer| LinkReport {
                figures: self.core.link_stats(peer.replica),
                ..LinkReport::new(
                    peer.replica,
                    &peer.name,
                    self.links.contains(&peer.replica),
                    mesh,
                )
            })
            .collect();
        let dropped = links.iter().flat_map(|link| &link.dropped);
        let dropped = dropped.filter(|(reason, _)| *reason == "queue_full");
        let to_peers = PeerQueues {
            fullest_bytes: mesh.map_or(0, Mesh::queued_bytes_max),
            dropped: dropped.map(|(_, count)| count).sum(),
        };
        NodeReport {
            version: env!("CARGO_PKG_VERSION"),
            certificates: tls::expiries(),
            backed_up_at: self.questions.status.backed_up_at.load(Ordering::Relaxed),
            limits: limit_gauges::rows(&self.listener, &self.core, to_peers),
            counters: mesh.map_or(Vec::new(), Mesh::totals),
            seal_failures: node_report::seal_failures(
                core.clients,
                core.corrupt_prepares,
                &links,
                &mut self.questions.corrupt_prepares_max,
            ),
            refused: self.listener.refused.counts(),
            syncs: self.disk.as_ref().map_or(Vec::new(), FileDisk::sync_times),
            compression: self.compressor.report(core.totals.bytes),
            links,
            core,
        }
    }
}

fn audit_event_of(steering: Steering) -> AuditEvent {
    match steering {
        Steering::Lead(node) => {
            AuditEvent::new("lead", "").with_detail(format!("replica={}", node.0))
        }
        Steering::ConfirmEmpty(group) => {
            AuditEvent::new("confirm_empty", "").with_detail(format!("partition={group}"))
        }
        other => AuditEvent::new(&format!("{other:?}"), ""),
    }
}
