//! An operator's orders on who leads: `drain`, `undrain` and `lead`.

use biplane_wire::ErrorCode;
use tracing::info;

use super::peers::Peer;
use crate::core::{Account, Core, Output, Steering, user_of};

impl Core {
    /// Why an order of this operator has no effect now, if it has none.
    pub(crate) fn objection(
        &self,
        operator: Account,
        steering: Steering,
    ) -> Result<Option<&'static str>, ErrorCode> {
        let permissions = user_of(&self.metadata, operator)?.permissions.as_ref();
        if !permissions.is_some_and(|granted| granted.global.manage_servers) {
            return Err(ErrorCode::Unauthorized);
        }
        Ok(self.obstacle(steering))
    }

    fn obstacle(&self, steering: Steering) -> Option<&'static str> {
        let (replica, peers) = (self.metadata.replica(), &self.agreement.peers);
        match steering {
            Steering::Drain if replica.config().replica_count == 1 => {
                Some("a single node has no peer to lead in its place")
            }
            Steering::Drain | Steering::Undrain => None,
            Steering::Lead(_) if !replica.leads() || self.metadata.is_cut_off() => {
                Some("this node does not lead the metadata group")
            }
            Steering::Lead(node) if node == replica.config().replica => None,
            Steering::Lead(node) => match peers.get(node).map(Peer::condition) {
                None => Some("the roster has no such node"),
                Some(None) => Some("that node is down, or runs an older release"),
                Some(Some(it)) if it.is_fit => None,
                Some(Some(it)) if it.is_leaving => {
                    Some("that node is drained or stopping, or its disk or key is at fault")
                }
                Some(Some(_)) => Some("that node is not ready, or has had a fault a moment ago"),
            },
        }
    }

    pub(in crate::core) fn steer(&mut self, steering: Steering, out: &mut Vec<Output>) {
        if self.obstacle(steering).is_some() {
            return;
        }
        info!(?steering, "order of an operator");
        match steering {
            Steering::Lead(node) if node == self.policy.identity.replica => {}
            Steering::Lead(node) => self.metadata.hand_over_to(node, &mut self.metadata_out),
            _ => self.agreement.leadership.is_drained = steering == Steering::Drain,
        }
        self.agree(out);
    }
}
