//! Lanes, replays and retained writes (chapter 12 sections 3 and 6).

use biplane_wire::v12::Context;
use biplane_wire::{GroupId, Operation};

use super::frames::{Intent, Request, status};
use super::sdk::{Lane, Sdk, Session};
use crate::time::Nanos;

pub(super) struct Write {
    pub(super) group: GroupId,
    pub(super) operation: Operation,
    pub(super) body: Vec<u8>,
    pub(super) first_id: Option<u128>,
    /// The context of an earlier read; `None` uses that of the route.
    pub(super) context: Option<Context>,
    /// Makes the write conditional.
    pub(super) expected_end: Option<u64>,
    /// Whether the application frees the lane if the write ends as uncertain.
    pub(super) abandons: bool,
}

impl Write {
    pub(super) fn new(group: GroupId, operation: Operation, body: Vec<u8>) -> Self {
        Self {
            group,
            operation,
            body,
            first_id: None,
            context: None,
            expected_end: None,
            abandons: false,
        }
    }
}

/// What the application is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Committed,
    Refused(u32),
    Uncertain,
}

impl Sdk {
    pub(super) async fn write(&self, write: &Write) -> Outcome {
        let deadline = self.deadline();
        let mut has_started_over = write.first_id.is_none();
        loop {
            match self
                .write_once(write, deadline)
                .await
                .unwrap_or_else(Outcome::Refused)
            {
                Outcome::Refused(status::HISTORY_UNAVAILABLE) if !has_started_over => {
                    has_started_over = true
                }
                Outcome::Refused(status::LIFECYCLE_BUSY) if self.now() < deadline => {}
                Outcome::Refused(status::NOT_ACCEPTED) if self.now() < deadline => {
                    self.pause().await
                }
                outcome => return outcome,
            }
        }
    }

    /// Sends a write under one request number. The error is why the write was not sent.
    async fn write_once(&self, write: &Write, deadline: Nanos) -> Result<Outcome, u32> {
        let session = self.session().ok_or(status::NOT_ACCEPTED)?;
        let route = self.route(session, write.group, deadline).await?;
        let context =
            write
                .context
                .unwrap_or(Context::new(route.incarnation, 0, route.metadata_op));
        let lane = (session.epoch, write.group, context.incarnation);
        let turn = self.until(deadline, |it| it.busy.insert(lane).then_some(()));
        turn.await.ok_or(status::NOT_ACCEPTED)?;
        let mut outcome = Err(status::NOT_ACCEPTED);
        if self.unblock(session, lane, deadline).await {
            let context = write
                .expected_end
                .map_or(context, |end| context.expecting_end(end));
            let header = self.header(session, write.operation, context);
            let intent = Intent::Write(write.group, write.first_id);
            let request = Request::new(header, &write.body, intent);
            outcome = Ok(self
                .settle(session, write.group, &request, false, deadline)
                .await);
            match outcome {
                Ok(Outcome::Uncertain) if write.abandons => self.mark("0.12: writes abandoned"),
                Ok(Outcome::Uncertain) => _ = self.with(|it| it.retained.insert(lane, request)),
                _ => {}
            }
        }
        self.with(|it| it.busy.remove(&lane));
        outcome
    }

    /// Replays the write that a lane retains; whether the lane is free.
    pub(super) async fn unblock(&self, session: Session, lane: Lane, deadline: Nanos) -> bool {
        if let Some(request) = self.with(|it| it.retained.get(&lane).cloned()) {
            if self.settle(session, lane.1, &request, true, deadline).await == Outcome::Uncertain {
                return false;
            }
            self.mark("0.12: retained writes settled");
            self.with(|it| it.retained.remove(&lane));
        }
        true
    }

    /// Repeats one frame until it is committed or refused for good, or the time is up.
    async fn settle(
        &self,
        session: Session,
        group: GroupId,
        request: &Request,
        mut is_uncertain: bool,
        deadline: Nanos,
    ) -> Outcome {
        let mut last = status::NOT_ACCEPTED;
        while self.now() < deadline && self.session() == Some(session) {
            let route = self.route(session, group, deadline).await;
            let link =
                route.and_then(|it| self.link(session, it.primary).ok_or(status::NOT_ACCEPTED));
            let answered = match link {
                Err(status) => status,
                Ok(link) => match self.exchange(link, request, deadline).await {
                    Some(reply) if reply.is_committed() => {
                        if group.is_metadata() {
                            self.with(|it| {
                                it.watermark = it.watermark.max(reply.header().commit().0)
                            });
                        }
                        return Outcome::Committed;
                    }
                    reply => reply.map_or(status::NOT_COMMITTED, |it| it.status),
                },
            };
            self.drop_route(group);
            match answered {
                0 | status::NOT_COMMITTED => is_uncertain = true,
                status::NOT_ACCEPTED | status::STALE_CLIENT | status::UNAUTHENTICATED => {}
                _ => {
                    last = answered;
                    break;
                }
            }
            self.pause().await;
        }
        if is_uncertain || last == status::REQUEST_TOO_OLD {
            Outcome::Uncertain
        } else {
            Outcome::Refused(last)
        }
    }
}
