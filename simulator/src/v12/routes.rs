//! Which node leads a group, as the client believes (chapter 12 section 2).

use biplane_wire::response::{NodeRecord, NodeRole};
use biplane_wire::v12::{GetRoute, Route, code};
use biplane_wire::{ClientCode, Codec as _, Cursor, GroupId, Identifier, Text32};

use super::frames::{Reply, status};
use super::sdk::{Sdk, Session, State};
use crate::time::Nanos;

fn leader_in(roster: &[u8]) -> Option<u8> {
    let mut cursor = Cursor::new(roster);
    Text32::read(&mut cursor, "name").ok()?;
    (0..u32::read(&mut cursor, "count").ok()?).find_map(|_| {
        let id = u8::read(&mut cursor, "replica").ok()?;
        (NodeRecord::read(&mut cursor, "node").ok()?.role == NodeRole::Primary).then_some(id)
    })
}

impl Sdk {
    pub(super) async fn ask(
        &self,
        session: Session,
        node: u8,
        code: u32,
        body: &[u8],
        deadline: Nanos,
    ) -> Option<Reply> {
        self.exchange(
            self.link(session, node)?,
            &self.command(session, code, body),
            deadline,
        )
        .await
    }

    pub(super) async fn leader(&self, session: Session, deadline: Nanos) -> Option<u8> {
        if self.with(|it| it.leader.is_none_or(|node| !it.bound.contains_key(&node))) {
            let (node, code) = (
                self.with(State::draw_node),
                ClientCode::GetClusterMetadata.as_u32(),
            );
            let roster = self.ask(session, node, code, &[], deadline).await?;
            self.with(|it| it.leader = leader_in(&roster.payload));
        }
        self.with(|it| it.leader)
    }

    /// Returns the route of a group, or a status as the error. The route of the metadata group has
    /// only a primary.
    pub(super) async fn route(
        &self,
        session: Session,
        group: GroupId,
        deadline: Nanos,
    ) -> Result<Route, u32> {
        if let Some(route) = self.with(|it| {
            it.routes
                .get(&group)
                .copied()
                .filter(|route| route.metadata_op >= it.watermark)
        }) {
            return Ok(route);
        }
        let leader = self.leader(session, deadline).await;
        let Some(key) = group.unpack() else {
            return leader
                .map(|it| Route::new(0, 0, 0, 0, it))
                .ok_or(status::NOT_ACCEPTED);
        };
        let [stream, topic] = [key.stream, key.topic].map(Identifier::Numeric);
        let body = GetRoute::new(stream, topic, key.partition).encode();
        let others = (0..self.with(|it| it.nodes)).filter(|it| Some(*it) != leader);
        for node in leader.into_iter().chain(others) {
            let reply = self
                .ask(session, node, code::GET_PARTITION_ROUTE, &body, deadline)
                .await;
            let route = reply
                .as_ref()
                .and_then(|it| Route::decode(&it.payload).ok());
            if let Some(route) = route.filter(|it| self.accept(group, *it)) {
                return Ok(route);
            }
            self.with(|it| it.leader = None);
            if let Some(reply) =
                reply.filter(|it| Some(node) == leader && status::is_out_of_reach(it.status))
            {
                return Err(reply.status);
            }
        }
        Err(status::NOT_ACCEPTED)
    }

    fn accept(&self, group: GroupId, route: Route) -> bool {
        self.with(|it| {
            let lowest = it.views.entry((group, route.incarnation)).or_default();
            *lowest = route.view.max(*lowest);
            it.routes
                .extend((route.view == *lowest).then_some((group, route)));
            route.view == *lowest
        })
    }

    /// A request on the route has failed.
    pub(super) fn drop_route(&self, group: GroupId) {
        self.with(|it| {
            it.routes.remove(&group);
            it.leader = None;
        });
    }
}
