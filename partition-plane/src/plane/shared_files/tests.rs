//! Records what [`LossDetector::check`] does for every combination of its inputs.
//!
//! `decisions.txt` has a line for each distinct effect, with the number of combinations that have
//! it and a digest of which ones they are. After an intended change, review the new text in the
//! test's failure, and replace the file with it.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use biplane_journal::{MemoryDisk, SuperblockRecord};
use biplane_wire::{Op, View, xxh3};

use super::{FolderCheck, LossDetector};
use crate::config::limits::TopicOptions;
use crate::config::options::GroupSelection;
use crate::config::spec::GroupSpec;
use crate::format::segments::Segment;
use crate::format::tail_log;
use crate::log::testing;
use crate::node::context::Context;
use crate::node::shared_files::bundle::SharedFiles;
use crate::node::shared_files::row_file::{self, Row as _, SharedFile};
use crate::node::shared_files::rows::{DormantViews, RegistryRow};
use crate::recovery::{Recovered, RecoveryOutcome, Views};

const REVISION: u64 = 7;

/// Reads a combination's number as one choice for each input.
struct Choices(usize);

impl Choices {
    fn one_of<T, const N: usize>(&mut self, values: [T; N]) -> T {
        let index = self.0 % N;
        self.0 /= N;
        values.into_iter().nth(index).unwrap()
    }

    fn flag(&mut self) -> bool {
        self.one_of([false, true])
    }
}

/// The choices for each index from 0, until they repeat. `draw` must make the same number of
/// choices each time.
fn every<T>(draw: impl Fn(&mut Choices) -> T) -> impl Iterator<Item = T> {
    (0..).map_while(move |number| {
        let mut choices = Choices(number);
        let drawn = draw(&mut choices);
        (choices.0 == 0).then_some(drawn)
    })
}

fn spec(is_new: bool) -> GroupSpec {
    GroupSpec {
        group: biplane_wire::GroupId::partition(1, 2, 3).unwrap(),
        created_revision: REVISION,
        created_view: View(0),
        is_new,
        options: TopicOptions::default(),
        purge_generation: 0,
        deleted_up_to: 0,
        conversion: crate::config::spec::ConversionStage::NotWanted,
        converted: None,
    }
}

/// A node with its shared files, apart from the registry.
fn node(choices: &mut Choices) -> Context {
    let (_, mut cx) = testing::partition(choices.one_of([1, 3]));
    cx.options.force_lead = choices.one_of([GroupSelection::None, GroupSelection::All]);
    let (has_dormant_row, is_dormant_damaged) =
        choices.one_of([(false, false), (true, false), (false, true)]);
    let mut disk = MemoryDisk::new();
    if is_dormant_damaged {
        disk.put(&row_file::path(DormantViews::NAME), &[1; 512]);
    }
    if choices.flag() {
        // A directory cannot be read as a file.
        let below_manifest = tail_log::manifest::path().join("file").unwrap();
        disk.put(&below_manifest, b"");
    }
    cx.files.take_over(SharedFiles::read(cx.identity, &disk));
    assert_eq!(cx.files.dormant.damage().is_some(), is_dormant_damaged);
    let group = spec(false).group;
    if has_dormant_row {
        let row = DormantViews::decode(REVISION, 0).unwrap();
        cx.files.dormant.put(group, row);
    }
    let views = Views {
        revision: REVISION,
        view: View(5),
        log_view: View(5),
        commit_max: Op(9),
    };
    cx.files.views.put(group, views);
    cx.files.submit_requested(0, &mut Vec::new());
    cx
}

struct Partition {
    detector: LossDetector,
    spec: GroupSpec,
    recovered: Recovered,
    registry_row: Option<RegistryRow>,
}

fn partition(choices: &mut Choices, record: SuperblockRecord) -> Partition {
    let reason = String::new;
    let mut recovered = Recovered::empty(choices.one_of([
        RecoveryOutcome::Absent,
        RecoveryOutcome::Usable,
        RecoveryOutcome::Stale,
        RecoveryOutcome::Quarantine {
            number: 0,
            reason: reason(),
        },
        RecoveryOutcome::Refused { reason: reason() },
        RecoveryOutcome::Unavailable { reason: reason() },
    ]));
    recovered.superblock.record = choices.flag().then_some(record);
    if choices.flag() {
        recovered.segments.push(Segment::empty(0));
    }
    recovered.is_amnesic = choices.flag();
    recovered.folder_replacements = 1;
    // This shows whether a single node goes on to skip lost offsets.
    recovered.lost_messages_end = Some(50);

    let mut detector = LossDetector {
        has_unsynced_amnesia: choices.flag(),
        ..LossDetector::default()
    };
    // The reasons for which the partition may have run here, and those that do not apply to it.
    match choices.one_of([0, 1, 2, 3, 4]) {
        0 => detector.may_lack_rows = true,
        1 => detector.may_have_run_through = REVISION,
        2 => recovered.data_loss_revision = Some(REVISION),
        3 => {
            detector.may_lack_rows = true;
            detector.past_revision = Some(REVISION - 1);
        }
        _ => {
            detector.may_have_run_through = REVISION;
            recovered.data_loss_revision = Some(REVISION - 1);
        }
    }

    let row = |is_amnesic: bool, folder_replacements: u128| {
        RegistryRow::decode(REVISION, folder_replacements | u128::from(is_amnesic) << 64)
    };
    let rows = [
        None,
        row(false, 0),
        row(false, 1),
        row(false, 2),
        row(true, 2),
    ];
    Partition {
        detector,
        spec: spec(choices.flag()),
        recovered,
        registry_row: choices.one_of(rows),
    }
}

/// All that the check returns or changes.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Effect {
    result: &'static str,
    refusal: Option<String>,
    /// The changed registry row: whether it is amnesic, and its count of replaced folders.
    new_row: Option<(bool, u64)>,
    offset_floor: u64,
    losses: Vec<String>,
    has_taken_views: bool,
}

fn effect_of(mut partition: Partition, cx: &mut Context) -> Effect {
    let group = partition.spec.group;
    let mut out = Vec::new();
    cx.files.registry = SharedFile::new(cx.identity);
    cx.files.registry.become_writer();
    if let Some(row) = partition.registry_row {
        cx.files.registry.put(group, row);
        cx.files.registry.submit_requested(0, &mut out);
    }

    let recovered = &mut partition.recovered;
    let result = partition.detector.check(&partition.spec, recovered, cx);

    cx.files.registry.submit_requested(0, &mut out);
    let row = cx.files.registry.row(group, REVISION);
    let new_row = row.filter(|_| row != partition.registry_row);
    let view = recovered.superblock.record.map(|record| record.view);
    let losses = cx.findings.take_losses().into_iter();
    Effect {
        result: match result {
            FolderCheck::MayOpen => "open",
            FolderCheck::MarkingAmnesic => "mark amnesic",
            FolderCheck::DirectoryMissing => "folder missing",
        },
        refusal: recovered
            .refusal()
            .and_then(|reason| reason.split_once(':'))
            .map(|(subject, _)| subject.to_owned()),
        new_row: new_row.map(|row| (row.is_amnesic, row.folder_replacements())),
        offset_floor: recovered.offset_floor,
        losses: losses.map(|loss| format!("{:?}", loss.cause)).collect(),
        has_taken_views: recovered.views.is_some() || view == Some(View(5)),
    }
}

#[test]
fn every_combination_of_inputs_gets_its_recorded_decision() {
    let mut combinations: BTreeMap<Effect, Vec<u32>> = BTreeMap::new();
    let mut number = 0;
    for mut cx in every(node) {
        let record = SuperblockRecord::fresh(cx.identity.journal());
        for partition in every(|choices| partition(choices, record)) {
            let effect = effect_of(partition, &mut cx);
            combinations.entry(effect).or_default().push(number);
            number += 1;
        }
    }
    let mut text = String::new();
    for (effect, numbers) in combinations {
        let bytes: Vec<u8> = numbers.iter().flat_map(|it| it.to_le_bytes()).collect();
        writeln!(text, "{:6} {:016x} {effect:?}", numbers.len(), xxh3(&bytes)).unwrap();
    }
    assert!(
        text == include_str!("decisions.txt"),
        "the decisions are now:\n{text}"
    );
}
