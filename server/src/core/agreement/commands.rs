//! An operator's orders: `drain` and `lead` on who leads, and `freeze`.

use biplane_wire::ErrorCode;
use tracing::info;

use super::features::Feature;
use super::freeze::hears_majority;
use super::peers::Peer;
use crate::core::export::may_back_up;
use crate::core::freeze::FreezeReport;
use crate::core::monitor::Planes;
use crate::core::{Account, Core, Output, Steering, shard, user_of};

const NO_PRIMARY: &str = "this node does not lead the metadata group";

impl Core {
    /// Why an order of this operator has no effect now, if it has none.
    pub(crate) fn check_command(
        &self,
        operator: Account,
        steering: Steering,
    ) -> Result<Option<&'static str>, ErrorCode> {
        if matches!(steering, Steering::Freeze | Steering::Thaw) {
            may_back_up(&self.metadata, operator)?;
            let level = self
                .agreement
                .level_report(self.metadata.replica().config());
            let is_rising = level.cluster < level.build && level.obstacles.is_empty();
            return match self.obstacle(steering) {
                Some(reason) if reason == NO_PRIMARY || is_rising => {
                    Err(ErrorCode::TransientNotAccepted)
                }
                obstacle => Ok(obstacle),
            };
        }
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
            _ if !replica.leads() || self.metadata.is_cut_off() => Some(NO_PRIMARY),
            Steering::Freeze | Steering::Thaw if !hears_majority(peers, replica.config()) => {
                Some(NO_PRIMARY)
            }
            Steering::Freeze if !self.may_change_freeze() => Some(
                "a freeze needs feature level 2 on every node; `biplane status` says what is \
                 missing",
            ),
            Steering::Freeze | Steering::Thaw => None,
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
        let may_change_freeze = self.may_change_freeze();
        let (view, freezing) = (self.metadata.view(), &mut self.agreement.freezing);
        match steering {
            Steering::Freeze => freezing.freeze(view, self.wall_micros, self.tick),
            Steering::Thaw if may_change_freeze => freezing.thaw(view, self.tick),
            Steering::Thaw => {}
            Steering::Lead(node) if node == self.policy.identity.replica => {}
            Steering::Lead(node) => self.metadata.hand_over_to(node, &mut self.metadata_out),
            _ => self.agreement.leadership.is_drained = steering == Steering::Drain,
        }
        self.update_agreement(out);
    }

    /// Carries out this node's order to reset root's password, or lets a peer with one lead.
    pub(super) fn advance_root_reset(&mut self, out: &mut Vec<Output>) {
        if self.stop.is_stopping() {
            return;
        }
        let agreement = &mut self.agreement;
        let metadata = &mut self.metadata;
        let removal = agreement.root_reset.advance(
            metadata,
            &mut self.monitor.audit,
            self.tick,
            &mut self.metadata_out,
        );
        out.extend(removal.map(Output::Disk));
        agreement.condition.wants_lead = agreement.root_reset.wants_lead();
        let askers = agreement
            .peers
            .with_condition(|peer| peer.wants_lead && peer.is_fit);
        let interval = metadata.replica().config().timers.beat();
        if let Some(successor) = askers.iter().next()
            && metadata.replica().leads()
            && !agreement.condition.wants_lead
            && agreement.leadership.begins_handover(interval, self.tick)
        {
            info!(%successor, "handing the metadata group over for a reset of root's password");
            metadata.hand_over_to(successor, &mut self.metadata_out);
        }
    }

    /// Whether an order would change nothing. The commands repeat theirs while they wait.
    pub(crate) fn is_in_effect(&self, steering: Steering) -> bool {
        match steering {
            Steering::Freeze => self.agreement.freezing.is_frozen(),
            Steering::Thaw => !self.agreement.freezing.is_frozen(),
            Steering::Drain => self.agreement.is_drained(),
            Steering::Undrain => !self.agreement.is_drained(),
            Steering::Lead(node) => node == self.policy.identity.replica,
        }
    }

    /// A freeze outlasts the level: an older build may join a frozen cluster.
    fn may_change_freeze(&self) -> bool {
        self.agreement.has(Feature::Freezes) || self.agreement.freezing.is_frozen()
    }

    pub(super) fn update_freeze(&mut self, out: &mut Vec<Output>) {
        let has_feature = self.agreement.has(Feature::Freezes);
        let config = self.metadata.replica().config();
        let super::Agreement {
            freezing, peers, ..
        } = &mut self.agreement;
        freezing.update(peers, has_feature, config, self.tick, out);
        peers.set_freeze(freezing.reported());
        if freezing.admission().is_closed() {
            self.serve(out, |clients, step| clients.end_all_waiting_reads(step));
        }
    }

    /// At the end of a batch, when no input waits for a shard that is here.
    #[inline]
    pub(in crate::core) fn review_freeze(&mut self, out: &mut Vec<Output>) {
        let freezing = &mut self.agreement.freezing;
        if freezing.is_review_due(self.tick)
            && !self.stop.is_offline()
            && let Some(planes) = Planes::of(&self.metadata, &self.shards)
        {
            if freezing.review(planes, &self.pending, self.tick) {
                self.queue_shard(shard::Input::Sync);
            }
            self.update_agreement(out);
            self.run(out);
        }
    }

    pub(in crate::core) fn freeze_report(&self) -> FreezeReport {
        let config = self.metadata.replica().config();
        (self.agreement.freezing).report(&self.agreement.peers, config)
    }

    /// Whether the node refuses applications because of `biplane freeze`.
    #[inline]
    pub(crate) fn is_frozen(&self) -> bool {
        self.agreement.freezing.admission().is_closed()
    }

    /// The id of the freeze that this node knows to be complete.
    #[doc(hidden)]
    pub fn completed_freeze(&self) -> Option<String> {
        self.agreement.freezing.completed()
    }
}
