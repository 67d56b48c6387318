//! Ordinary operations and ordinary failures, with real processes: none of them may lose an
//! acknowledged write beyond what its durability policy permits, or stop the cluster.
//!
//! A case runs in many variations. A run takes a seeded sample of one per case;
//! `BIPLANE_VARIATIONS` asks for another number, or for `all`.

#[path = "operations/ballast.rs"]
mod ballast;
#[path = "operations/crashes.rs"]
mod crashes;
#[path = "operations/deployment.rs"]
mod deployment;
#[path = "operations/first_boot.rs"]
mod first_boot;
#[path = "operations/forgetting.rs"]
mod forgetting;
#[path = "operations/handover.rs"]
mod handover;
#[path = "operations/manual.rs"]
mod manual;
#[path = "operations/readiness.rs"]
mod readiness;
#[path = "operations/ring.rs"]
mod ring;
#[path = "operations/runner.rs"]
mod runner;
#[path = "operations/scenario.rs"]
mod scenario;
#[allow(dead_code, reason = "shared with the tests of the official client")]
mod support;
#[path = "operations/upgrade.rs"]
mod upgrade;
#[path = "operations/variation.rs"]
mod variation;
#[path = "operations/workload.rs"]
mod workload;

use std::process::ExitCode;

use runner::Case;
use variation::Varies;

macro_rules! cases {
    ($($module:ident::$case:ident: $varies:ident,)*) => {
        [$(Case {
            name: concat!(stringify!($module), "::", stringify!($case)),
            varies: Varies::$varies,
            run: $module::$case,
        },)*]
    };
}

fn main() -> ExitCode {
    // The longest first, so that the run does not end with one of them alone.
    runner::run(&cases! {
        crashes::topics_resume_while_a_node_stays_down: Fully,
        crashes::topics_resume_when_known_commits_are_lost: Fully,
        manual::rotate_the_secret: UnderLoad,
        manual::replace_every_disk: Fully,
        manual::recover_from_losing_most_disks: Fully,
        manual::restore_a_cluster: UnderLoad,
        first_boot::the_setting_prevents_a_second_cluster: Never,
        first_boot::a_longer_conflicting_history_is_kept: Never,
        first_boot::a_shorter_conflicting_history_is_kept: Never,
        forgetting::an_empty_node_does_not_vote: Fully,
        forgetting::a_restored_node_does_not_vote: Fully,
        crashes::topics_resume_after_a_majority_is_killed: Fully,
        crashes::topics_resume_after_all_are_killed: ButForTarget,
        handover::a_primary_that_cannot_receive_is_replaced: ButForTarget,
        readiness::not_without_a_quorum: Fully,
        readiness::not_while_refilling: Fully,
        readiness::not_when_empty_and_alone: InSize,
        readiness::not_when_no_disk_takes_writes: InSize,
        readiness::not_when_all_disks_are_low: InSize,
        manual::restart_and_upgrade: UnderLoad,
        manual::back_up_and_restore_one_node: UnderLoad,
        manual::free_a_full_disk: UnderLoad,
        manual::set_up: InSize,
        first_boot::a_majority_forms_a_cluster: InSize,
        forgetting::an_empty_node_does_not_lead: Fully,
        forgetting::a_fresh_node_does_not_lead: Fully,
        forgetting::missing_partition_directories_are_refilled: Fully,
        handover::a_stopping_primary_hands_over: ButForTarget,
        crashes::a_clean_stop_of_all_loses_nothing: ButForTarget,
        ring::metadata_reaches_the_last_of_five_nodes: Never,
        crashes::the_active_segment_is_synced: Never,
        manual::accept_a_missing_directory_on_a_single_node: Never,
        manual::restore_a_single_node: Never,
        manual::run_the_readme_cluster: Never,
        upgrade::a_cluster_of_4cede9d_opens: Never,
        upgrade::a_cluster_of_cd12588_opens: Never,
        upgrade::a_single_node_of_cd12588_opens: Never,
    })
}
