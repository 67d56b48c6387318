//! Plans the streams, the topics and their groups.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use biplane_metadata_plane::options::{
    ACCEPT_LOSS_ON_CRASH, CONVERSION, REQUEST_PARTITIONS_MAX, SEGMENT_BYTES_MIN,
};
use biplane_metadata_plane::state::permissions::Action;
use biplane_wire::GroupId;
use serde_json::{Map, Value};

use super::Plan;
use crate::core::options::{
    COMPRESSION, DURABILITY, FACTOR, GZIP_NOTICE, RESIZE, RETENTION_MODE, STRICT,
};
use crate::tools::commands::apply::change::{Change, Difference, Subject, Work};
use crate::tools::commands::apply::file::{Declaration, Located, Topic};
use crate::tools::commands::apply::inventory::{Inventory, Stream, id_of};
use crate::tools::commands::apply::settings;
use crate::tools::commands::checkpoint_group::{belongs_to_copy, new_group_name};
use crate::tools::commands::topic::conversion::{OLDER_PRIMARY, Step};
use crate::tools::commands::topic::declared::{self, SIZE_LIMIT};
use crate::tools::commands::topic_address::TopicAddress;
use crate::tools::commands::values;
use crate::tools::connect::{Cluster, Outcome};
use crate::tools::names::Target;
use crate::tools::status::table::{number, word};
use crate::tools::words;

const PREALLOCATE: &str = "preallocate_segments";
/// The most bytes that the cluster reserves for a new topic.
const PREALLOCATED_BYTES_MAX: u64 = 64 << 30;
/// The values of options that a cluster accepts only from a feature level on.
const GATED: [(&str, &str, u64); 2] = [(RESIZE, "fixed", 3), (RETENTION_MODE, STRICT, 5)];

struct Planner<'a> {
    plan: &'a mut Plan,
    cluster: &'a Cluster,
    inventory: &'a Inventory,
    /// The primary's status, if the caller may read it.
    status: OnceCell<Option<Value>>,
}

/// A topic of the file, and what the cluster has under its names.
struct Listed<'a> {
    stream_name: &'a str,
    name: &'a str,
    line: usize,
    wanted: &'a Topic,
    stream: Option<&'a Stream>,
    record: Option<&'a Value>,
}

/// Addresses by name where the HTTP API can, because another object may take a deleted one's id.
fn target(name: &str, record: Option<&Value>) -> Target {
    let name = name.to_owned();
    match record.filter(|_| name.parse::<u32>().is_ok()).map(id_of) {
        Some(id) => Target::Found { id, name },
        None => Target::Name(name),
    }
}

impl Listed<'_> {
    fn subject(&self) -> Subject {
        Subject::topic(self.stream_name, self.name)
    }

    fn address(&self) -> TopicAddress {
        TopicAddress {
            stream: target(self.stream_name, self.stream.map(|it| &it.record)),
            topic: target(self.name, self.record),
        }
    }

    /// The right to change the topic. The right to create a stream or topic includes all rights
    /// to its contents.
    fn action(&self, on_existing: fn(u32, u32) -> Action) -> Action {
        match (self.stream, self.record) {
            (Some(stream), Some(topic)) => on_existing(id_of(&stream.record), id_of(topic)),
            (Some(stream), None) => Action::CreateTopic(id_of(&stream.record)),
            (None, _) => Action::CreateStream,
        }
    }

    fn line_of(&self, key: &str) -> usize {
        self.wanted.options.get(key).map_or(self.line, |it| it.line)
    }

    /// The number of partitions, which is `omitted` if the file has none.
    fn partitions(&self, omitted: u32) -> Located<u32> {
        let given = self.wanted.partitions.as_ref();
        Located {
            line: given.map_or(self.line, |it| it.line),
            value: given.map_or(omitted, |it| it.value),
        }
    }
}

pub(super) fn plan(
    plan: &mut Plan,
    cluster: &Cluster,
    inventory: &Inventory,
    declaration: &Declaration,
) -> Outcome<()> {
    let mut planner = Planner {
        plan,
        cluster,
        inventory,
        status: OnceCell::new(),
    };
    let mut all = Vec::new();
    for (stream_name, topics) in &declaration.streams {
        let stream = inventory.streams.get(stream_name);
        let names = BTreeSet::from_iter(topics.value.keys());
        planner.stream(stream_name, topics.line, stream, &names);
        all.extend(topics.value.iter().map(|(name, topic)| Listed {
            stream_name,
            name,
            line: topic.line,
            wanted: &topic.value,
            stream,
            record: stream.and_then(|stream| stream.topics.get(name)),
        }));
    }
    for topic in &all {
        planner.check_replication_factor(topic);
        let compression = topic.wanted.options.get(COMPRESSION);
        if compression.is_some_and(|it| it.value == "gzip") {
            let warning = format!("{}: {GZIP_NOTICE}", topic.subject());
            planner.plan.warnings.push(warning);
        }
        match topic.record {
            Some(record) => planner.alter(topic, record)?,
            None => planner.create(topic),
        }
    }
    for topic in &all {
        planner.groups(topic)?;
    }
    let streams = inventory.streams.keys();
    let unlisted = streams.filter(|name| !declaration.streams.contains_key(*name));
    plan.unlisted.extend(unlisted.map(|it| Subject::stream(it)));
    Ok(())
}

fn difference(key: &'static str, old: &Value, new: &Value) -> Difference {
    Difference {
        key: settings::file_key(key),
        old: settings::shown(key, old),
        new: settings::shown(key, new),
    }
}

impl Planner<'_> {
    fn stream(
        &mut self,
        name: &str,
        line: usize,
        now: Option<&Stream>,
        listed: &BTreeSet<&String>,
    ) {
        let subject = Subject::stream(name);
        let topics = now.into_iter().flat_map(|stream| stream.topics.keys());
        let unlisted = Vec::from_iter(topics.filter(|topic| !listed.contains(topic)));
        let most = GroupId::TOPIC_COUNT_MAX as usize;
        if listed.len() + unlisted.len() > most {
            let cause = format!("{subject} would have more than {most} topics");
            self.plan.refuse(line, cause);
        }
        let unlisted = unlisted.iter().map(|topic| Subject::topic(name, topic));
        self.plan.unlisted.extend(unlisted);
        if now.is_none() {
            self.plan.check_new_name(line, &subject, values::new_name);
            let change = Change::new(subject, Work::CreateStream);
            self.plan
                .add(self.inventory, Action::CreateStream, line, change);
        }
    }

    /// The factor is not stored: every node has every partition.
    fn check_replication_factor(&mut self, topic: &Listed<'_>) {
        let nodes = self.cluster.list().nodes.len() as u64;
        if let Some(factor) = topic.wanted.options.get(FACTOR)
            && !(1..=nodes).contains(&number(&factor.value))
        {
            let cause = format!("{FACTOR}: must be from 1 to the number of nodes, {nodes}");
            self.plan.refuse(factor.line, cause);
        }
    }

    fn status(&self) -> Option<&Value> {
        let read = || {
            let may_read = self.inventory.allows(Action::ReadServers);
            may_read.then(|| self.cluster.read("/status").ok())?
        };
        self.status.get_or_init(read).as_ref()
    }

    /// Returns what an existing topic needs for the file's durability. No key means no change.
    fn durability_step(&mut self, topic: &Listed<'_>, record: &Value) -> Option<Step> {
        let Located { line, value } = topic.wanted.options.get(DURABILITY)?;
        let subject = topic.subject();
        let step = Step::to(&declared::text(value), record).unwrap_or_else(|why| {
            self.plan.refuse(*line, format!("{subject} {why}"));
            None
        })?;
        let refusal = match self.status().map(|status| &status[CONVERSION]) {
            // The topic is `replicated` as the file says, and this primary will not convert it.
            Some(Value::Null) if step == Step::OptOut => return None,
            Some(Value::Null) => Some(OLDER_PRIMARY.to_owned()),
            Some(report) => report["refusal"]
                .is_string()
                .then(|| word(&report["refusal"])),
            None => None,
        };
        if let Some(why) = refusal.filter(|_| step == Step::Convert) {
            let cause = format!("cannot convert {subject}: {why}");
            self.plan.refuse(*line, cause);
        }
        Some(step)
    }

    fn require_level(&mut self, line: usize, needed: u64, what: &str) {
        let level = self
            .status()
            .and_then(|it| it["feature_level"]["cluster"].as_u64());
        if let Some(level) = level.filter(|level| *level < needed) {
            let cause = format!(
                "{what} needs feature level {needed}, and the cluster has {level}; see `biplane \
                 status`"
            );
            self.plan.refuse(line, cause);
        }
    }

    /// Checks the options that a creation or an update will send.
    fn check_options(&mut self, topic: &Listed<'_>, sent: &Map<String, Value>) {
        if sent
            .get(SIZE_LIMIT)
            .is_some_and(|limit| number(limit) < SEGMENT_BYTES_MIN)
        {
            let cause = "max_size: must be at least 1MiB".to_owned();
            self.plan.refuse(topic.line_of(SIZE_LIMIT), cause);
        }
        for (key, value, level) in GATED {
            if sent.get(key).is_some_and(|given| given == value) {
                self.require_level(topic.line_of(key), level, &format!("{key} = {value:?}"));
            }
        }
    }

    fn create(&mut self, topic: &Listed<'_>) {
        let subject = topic.subject();
        self.plan
            .check_new_name(topic.line, &subject, values::new_name);
        let partitions = topic.partitions(1);
        if partitions.value == 0 {
            let cause = "partitions: a new topic needs at least one".to_owned();
            self.plan.refuse(partitions.line, cause);
        }
        let mut values = vec![difference(
            "partitions",
            &Value::Null,
            &partitions.value.into(),
        )];
        let mut options = Map::new();
        for (key, Located { value, .. }) in &topic.wanted.options {
            values.push(difference(key, &Value::Null, value));
            if !settings::is_alterable(key) || *value != settings::default(key) {
                options.insert((*key).to_owned(), value.clone());
            }
        }
        let segment_size = declared::segment_size_of_new(&options);
        self.check_options(topic, &options);
        let at_creation = partitions.value.min(REQUEST_PARTITIONS_MAX);
        if options.get(PREALLOCATE).is_some_and(|is_on| is_on == true)
            && segment_size * u64::from(at_creation) > PREALLOCATED_BYTES_MAX
        {
            let limit = words::bytes(PREALLOCATED_BYTES_MAX);
            let cause = format!("{PREALLOCATE}: would reserve more than {limit}");
            self.plan.refuse(topic.line_of(PREALLOCATE), cause);
        }
        let mut risks = Vec::new();
        if partitions.value > at_creation {
            if options.get(RESIZE).is_some_and(|policy| policy == "fixed") {
                let cause = format!("partitions: a fixed number is at most {at_creation}");
                self.plan.refuse(partitions.line, cause);
            }
            risks.push(format!(
                "the topic gets more than the {at_creation} partitions that `topic create` allows"
            ));
        }
        if options
            .get(RETENTION_MODE)
            .is_some_and(|mode| mode == STRICT)
        {
            risks.push("retention will delete messages that a consumer has not read".to_owned());
        }
        let work = Work::CreateTopic {
            address: topic.address(),
            partitions: partitions.value,
            options,
        };
        let mut change = Change::new(subject, work);
        change.values = values;
        change.risks = risks;
        let action = topic.action(Action::ManageTopic);
        self.plan.add(self.inventory, action, topic.line, change);
    }

    fn alter(&mut self, topic: &Listed<'_>, record: &Value) -> Outcome<()> {
        let subject = topic.subject();
        let mut values = Vec::new();
        let mut risks = Vec::new();
        let before = number(&record["partitions_count"]) as u32;
        let Located { line, value: after } = topic.partitions(before);
        if after < before {
            let cause = format!(
                "{subject} has {before} partitions, and `apply` deletes none; see `biplane topic \
                 alter`"
            );
            self.plan.refuse(line, cause);
        } else if after > before && settings::present(record, RESIZE) == "fixed" {
            let cause = format!("{subject} has a fixed number of partitions, {before}");
            self.plan.refuse(line, cause);
        } else if after > before {
            values.push(difference("partitions", &before.into(), &after.into()));
            risks.push("keys will map to other partitions".to_owned());
        }
        let durability = self.durability_step(topic, record);
        let to_persisted = |old: &str| difference(DURABILITY, &old.into(), &"persisted".into());
        values.extend(durability.map(|step| match step {
            Step::OptOut => difference(ACCEPT_LOSS_ON_CRASH, &false.into(), &true.into()),
            Step::Convert => to_persisted("replicated"),
            Step::Wait => to_persisted("converting"),
        }));
        if durability == Some(Step::Convert) {
            risks.push("the conversion cannot be undone".to_owned());
        }
        let mut patch = Map::new();
        for key in settings::keys().filter(|key| ![FACTOR, DURABILITY].contains(key)) {
            let is_alterable = settings::is_alterable(key);
            let new = match topic.wanted.options.get(key) {
                Some(given) => given.value.clone(),
                None if is_alterable => settings::default(key),
                None => continue,
            };
            let old = settings::present(record, key);
            if old == new {
                continue;
            }
            let difference = difference(key, &old, &new);
            if is_alterable {
                // The file may list the topic only for its groups, and not mean to reset anything.
                if !topic.wanted.options.contains_key(key) {
                    risks.push(format!(
                        "{} is reset because the file omits it",
                        difference.key
                    ));
                }
                values.push(difference);
                patch.insert(key.to_owned(), new);
            } else {
                let cause = format!(
                    "{subject} has {} = {}, which is fixed at its creation; `biplane topic copy` \
                     copies its messages into a new topic",
                    difference.key,
                    declared::text(&difference.old)
                );
                self.plan.refuse(topic.line_of(key), cause);
            }
        }
        if values.is_empty() {
            return Ok(());
        }
        self.check_options(topic, &patch);
        let address = topic.address();
        let details = self.cluster.read(&address.path())?;
        risks.extend(declared::losses(&details, after, &patch));
        let work = Work::AlterTopic {
            address,
            seen: record.clone(),
            partitions: after,
            patch,
            durability,
        };
        let mut change = Change::new(subject, work);
        change.values = values;
        change.risks = risks;
        let action = topic.action(Action::ManageTopic);
        self.plan.add(self.inventory, action, topic.line, change);
        Ok(())
    }

    fn groups(&mut self, topic: &Listed<'_>) -> Outcome<()> {
        let wanted = &topic.wanted.groups;
        let present = match topic.stream.zip(topic.record) {
            Some((stream, record)) => self.inventory.groups(self.cluster, stream, record)?,
            None => Some(BTreeSet::new()),
        };
        let Some(present) = present else {
            if let Some(group) = wanted.values().next() {
                let cause = format!("this user may not list the groups of {}", topic.subject());
                self.plan.refuse(group.line, cause);
            }
            return Ok(());
        };
        let subject_of = |name: &str| Subject::group(topic.stream_name, topic.name, name);
        for (name, group) in wanted.iter().filter(|(name, _)| !present.contains(*name)) {
            let subject = subject_of(name);
            self.plan
                .check_new_name(group.line, &subject, new_group_name);
            let work = Work::CreateGroup {
                address: topic.address(),
                seen: topic.record.cloned().unwrap_or_default(),
            };
            let action = topic.action(Action::ReadTopic);
            let change = Change::new(subject, work);
            self.plan.add(self.inventory, action, group.line, change);
        }
        let is_unlisted = |name: &&String| !wanted.contains_key(*name) && !belongs_to_copy(name);
        let unlisted = present.iter().filter(is_unlisted);
        self.plan.unlisted.extend(unlisted.map(|it| subject_of(it)));
        Ok(())
    }
}
