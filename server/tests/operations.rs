//! Ordinary operations and ordinary failures, with real processes: none of them may lose an
//! acknowledged write beyond what its durability policy permits, or stop the cluster.
//!
//! A case runs in many variations. A run takes a seeded sample of one per case;
//! `BIPLANE_VARIATIONS` asks for another number, or for `all`.

mod adoption;
mod ballast;
mod copies;
mod crashes;
mod expiring;
pub(crate) mod first_boot;
mod forgetting;
pub(crate) mod forks;
mod freeze;
mod handover;
pub(crate) mod histories;
mod levels;
mod manual;
mod readiness;
mod ring;
mod runner;
mod scenario;
pub(crate) mod upgrade;
mod upgrade_storage;
mod variation;
pub(crate) mod workload;

use variation::Varies;

macro_rules! cases {
    ($($(#[$tier:meta])? $module:ident::$case:ident: $varies:ident,)*) => {$(
        #[test]
        $(#[$tier])?
        fn $case() {
            runner::run(stringify!($case), Varies::$varies, $module::$case);
        }
    )*};
}

cases! {
    #[ignore = "slow: scripts/test-thorough"]
    crashes::a_clean_stop_of_all_loses_nothing: ButForTarget,
    #[ignore = "slow: scripts/test-thorough"]
    crashes::the_active_segment_is_synced: Never,
    #[ignore = "slow: scripts/test-thorough"]
    crashes::topics_resume_after_a_majority_is_killed: Fully,
    crashes::topics_resume_after_all_are_killed: ButForTarget,
    #[ignore = "slow: scripts/test-thorough"]
    crashes::topics_resume_when_known_commits_are_lost: Fully,
    #[ignore = "slow: scripts/test-thorough"]
    crashes::topics_resume_while_a_node_stays_down: Fully,
    #[ignore = "slow: scripts/test-thorough"]
    first_boot::a_longer_conflicting_history_is_kept: Never,
    #[ignore = "slow: scripts/test-thorough"]
    first_boot::a_majority_forms_a_cluster: InSize,
    #[ignore = "slow: scripts/test-thorough"]
    first_boot::a_shorter_conflicting_history_is_kept: Never,
    #[ignore = "slow: scripts/test-thorough"]
    first_boot::the_default_prevents_a_second_cluster: Never,
    #[ignore = "slow: scripts/test-thorough"]
    forgetting::a_fresh_node_does_not_lead: Fully,
    #[ignore = "slow: scripts/test-thorough"]
    forgetting::a_restored_node_does_not_vote: Fully,
    #[ignore = "slow: scripts/test-thorough"]
    forgetting::an_empty_node_does_not_lead: Fully,
    #[ignore = "slow: scripts/test-thorough"]
    forgetting::an_empty_node_does_not_vote: Fully,
    #[ignore = "slow: scripts/test-thorough"]
    forgetting::missing_partition_directories_are_refilled: Fully,
    #[ignore = "slow: scripts/test-thorough"]
    handover::a_primary_that_cannot_receive_is_replaced: ButForTarget,
    #[ignore = "slow: scripts/test-thorough"]
    handover::a_stopping_primary_hands_over: ButForTarget,
    #[ignore = "slow: scripts/test-thorough"]
    manual::accept_a_missing_directory_on_a_single_node: Never,
    #[ignore = "slow: scripts/test-thorough"]
    manual::back_up_and_restore_one_node: UnderLoad,
    #[ignore = "slow: scripts/test-thorough"]
    manual::free_a_full_disk: UnderLoad,
    #[ignore = "slow: scripts/test-thorough"]
    manual::recover_from_losing_most_disks: Fully,
    #[ignore = "slow: scripts/test-thorough"]
    manual::replace_every_disk: Fully,
    #[ignore = "slow: scripts/test-thorough"]
    manual::restart_in_turn: UnderLoad,
    #[ignore = "needs an older release: scripts/rolling-upgrade"]
    manual::upgrade_in_turn: UnderLoad,
    #[ignore = "slow: scripts/test-thorough"]
    manual::restore_a_cluster: UnderLoad,
    #[ignore = "slow: scripts/test-thorough"]
    manual::restore_a_single_node: Never,
    #[ignore = "sampled: scripts/test-thorough"]
    manual::rotate_the_secret: UnderLoad,
    manual::run_the_printed_cluster: Never,
    #[ignore = "slow: scripts/test-thorough"]
    manual::set_up: InSize,
    #[ignore = "slow: scripts/test-thorough"]
    readiness::not_when_all_disks_are_low: InSize,
    #[ignore = "slow: scripts/test-thorough"]
    readiness::not_when_empty_and_alone: InSize,
    #[ignore = "slow: scripts/test-thorough"]
    readiness::not_when_no_disk_takes_writes: InSize,
    #[ignore = "slow: scripts/test-thorough"]
    readiness::not_while_refilling: Fully,
    #[ignore = "slow: scripts/test-thorough"]
    readiness::not_without_a_quorum: Fully,
    #[ignore = "slow: scripts/test-thorough"]
    ring::metadata_reaches_the_last_of_five_nodes: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::a_cluster_of_4cede9d_opens: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::a_cluster_of_cd12588_opens: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::a_cluster_of_bd87ee8_opens: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::a_cluster_of_19b5dbe_opens: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::a_cluster_of_23503f6_opens: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::a_cluster_of_022334e_opens: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::a_standby_of_022334e_follows_its_upgraded_cluster: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::standbys_of_022334e_form_a_cluster_with_a_new_restore: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::a_cluster_of_9fb1b317_opens: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::standbys_of_9fb1b317_form_a_cluster_with_a_new_restore: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::a_cluster_of_6acfdb75_opens: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::standbys_of_6acfdb75_form_a_cluster_with_a_new_restore: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::a_cluster_of_630f348e_opens: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::standbys_of_630f348e_form_a_cluster_with_a_new_restore: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::a_cluster_of_0_8_0_opens: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::standbys_of_0_8_0_form_a_cluster_with_a_new_restore: Never,
    upgrade::a_single_node_of_0_8_0_opens: Never,
    upgrade::a_single_node_of_630f348e_opens: Never,
    upgrade::a_single_node_of_6acfdb75_opens: Never,
    upgrade::a_single_node_of_9fb1b317_opens: Never,
    upgrade::a_single_node_of_022334e_opens: Never,
    upgrade::a_single_node_of_23503f6_opens: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::a_standby_of_23503f6_follows_its_upgraded_cluster: Never,
    upgrade::a_standby_of_23503f6_is_whole_after_one_round: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::standbys_of_23503f6_form_a_cluster_with_a_new_restore: Never,
    upgrade::a_single_node_of_19b5dbe_opens: Never,
    upgrade::a_single_node_of_cd12588_opens: Never,
    upgrade::a_single_node_of_bd87ee8_opens: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::an_old_topic_keeps_its_rule_until_its_retention_is_set: Never,
    #[ignore = "slow: scripts/test-thorough"]
    upgrade::a_backup_of_an_earlier_release_is_continued: Never,
    #[ignore = "sampled: scripts/test-thorough"]
    upgrade::backups_of_earlier_releases_restore: Never,
}
