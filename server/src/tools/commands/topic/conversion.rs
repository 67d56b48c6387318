//! Requests the conversion of a topic to `persisted`, or opts the topic out, and waits for the end.
//!
//! Only the topic's record says that a conversion has finished. The progress and the reason for a
//! refusal are in a node's status, which not every user may read.

use std::time::Duration;

use biplane_metadata_plane::options::{ACCEPT_LOSS_ON_CRASH, CONVERSION, CONVERSION_RUNNING};
use biplane_metadata_plane::state::permissions::{Action, Rules};
use biplane_wire::v12::status::OPTION_NOT_UPDATABLE;
use biplane_wire::{ErrorCode, Permissions};
use serde_json::{Value, json};

use super::durability::{PERSISTED, REPLICATED, is_persisted};
use super::path_of;
use crate::core::options::DURABILITY;
use crate::driver::http::PermissionsJson;
use crate::tools::commands::topic_address::TopicAddress;
use crate::tools::connect::{Cluster, Error, Outcome};
use crate::tools::progress::Progress;
use crate::tools::status::table::{items, number, word};
use crate::tools::words;

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);

pub(in crate::tools::commands) const OLDER_PRIMARY: &str =
    "the primary runs Apache Iggy or an older release, which has no conversions";

/// What it takes to give an existing topic the durability that the user has stated.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::tools::commands) enum Step {
    OptOut,
    Convert,
    /// The conversion is running already.
    Wait,
}

pub(super) fn is_converting(topic: &Value) -> bool {
    topic["options"][CONVERSION]["value"] == CONVERSION_RUNNING
}

pub(in crate::tools::commands) fn has_opted_out(topic: &Value) -> bool {
    let value = &topic["options"][ACCEPT_LOSS_ON_CRASH]["value"];
    *value == true || value == "true"
}

impl Step {
    /// Returns `None` if the topic is as `wanted`. An error is the rest of a sentence about it.
    pub(in crate::tools::commands) fn to(
        wanted: &str,
        topic: &Value,
    ) -> Result<Option<Self>, String> {
        let refusal = |state| {
            format!(
                "is {state}, and cannot become replicated; create a replicated topic, and fill it \
                 with `biplane topic copy`"
            )
        };
        match (
            wanted == PERSISTED,
            is_persisted(topic),
            is_converting(topic),
        ) {
            (true, true, _) => Ok(None),
            (true, false, true) => Ok(Some(Self::Wait)),
            (true, false, false) => Ok(Some(Self::Convert)),
            (false, true, _) => Err(refusal(PERSISTED)),
            (false, false, true) => Err(refusal("converting to persisted")),
            (false, false, false) => Ok((!has_opted_out(topic)).then_some(Self::OptOut)),
        }
    }

    /// Sends the update for the topic whose record is `seen`. A repeat does no harm.
    pub(in crate::tools::commands) fn begin(
        self,
        cluster: &Cluster,
        address: &TopicAddress,
        seen: &Value,
    ) -> Outcome<()> {
        let wanted = match self {
            Self::OptOut => REPLICATED,
            Self::Convert => PERSISTED,
            Self::Wait => return Ok(()),
        };
        let (path, body) = (path_of(address, seen), json!({ DURABILITY: wanted }));
        let Err(error) = cluster.repeat(|| cluster.change(seen, "PUT", &path, &body)) else {
            return Ok(());
        };
        let reason = match error {
            Error::Refused {
                id: OPTION_NOT_UPDATABLE,
                ..
            } => Some(OLDER_PRIMARY.to_owned()),
            _ if self == Self::Convert && error.code() == Some(ErrorCode::InvalidOptionValue) => {
                let refusal = &Reports::new(cluster).read()["refusal"];
                refusal.is_string().then(|| word(refusal))
            }
            _ => None,
        };
        Err(reason.map_or(error, |it| format!("the topic stays as it is: {it}").into()))
    }

    /// Returns once the topic is as wanted. It has no deadline, since a conversion waits for every
    /// node, and continues after any outage.
    pub(in crate::tools::commands) fn wait(
        self,
        cluster: &Cluster,
        address: &TopicAddress,
        seen: &Value,
    ) -> Outcome<()> {
        if self == Self::OptOut {
            return Ok(());
        }
        words::complain(format_args!(
            "{address} is converting to persisted, also if you interrupt this command"
        ));
        let reports = Reports::new(cluster);
        let mut display = Display::default();
        let mut pause = PAUSE_MIN;
        loop {
            match cluster.read(&path_of(address, seen)) {
                Ok(now) if now["created_at"] != seen["created_at"] => return Err(deleted()),
                Ok(now) if is_persisted(&now) => break,
                Ok(now) => {
                    let report = reports.read();
                    if let Some(counts) = counts(cluster, &report, address, &now) {
                        display.show_counts(counts);
                    }
                    display.show_obstacle(report["waits_for"].as_str());
                }
                Err(error) if error.has_status(404) => return Err(deleted()),
                Err(error) if error.is_transient() => {
                    display.show_obstacle(Some("the cluster to answer"));
                }
                Err(error) => return Err(error),
            }
            std::thread::sleep(pause);
            pause = PAUSE_MAX.min(pause * 2);
        }
        if let Some(bar) = display.bar {
            bar.finish();
        }
        Ok(())
    }
}

fn deleted() -> Error {
    "the topic was deleted, or its stream renamed, during the conversion".into()
}

/// Reads the field `conversion` of the primary's status.
struct Reports<'a> {
    cluster: &'a Cluster,
    may_read: bool,
}

impl<'a> Reports<'a> {
    /// Checks the user's right first, because refused requests count towards an alert.
    fn new(cluster: &'a Cluster) -> Self {
        let mut caller = cluster.read("/users/me").unwrap_or_default();
        let permissions = serde_json::from_value::<PermissionsJson>(caller["permissions"].take());
        let permissions = permissions.map(Permissions::from).unwrap_or_default();
        let may_read = Rules(&permissions).allow(Action::ReadServers);
        Self { cluster, may_read }
    }

    /// Returns null if the report is unavailable.
    fn read(&self) -> Value {
        let status = self.may_read.then(|| self.cluster.read("/status").ok());
        status.flatten().unwrap_or_default()[CONVERSION].take()
    }
}

/// Returns the numbers of the topic's converted and of all its partitions, if `report` has them.
fn counts(
    cluster: &Cluster,
    report: &Value,
    address: &TopicAddress,
    topic: &Value,
) -> Option<(u64, u64)> {
    let named = || items(&report["topics"]).filter(|it| it["topic"] == topic["name"]);
    named().next()?;
    let found = match named().find(|it| it["stream"] == *address.stream.word()) {
        Some(found) => found,
        // The user may have given the stream's id.
        None => {
            let path = address.topics_path();
            let stream = cluster.read(path.strip_suffix("/topics")?).ok()?;
            named().find(|it| it["stream"] == stream["name"])?
        }
    };
    Some((number(&found["converted"]), number(&found["partitions"])))
}

/// Returns how many partitions of a converting topic are converted, if the user may know that.
pub(super) fn converted(cluster: &Cluster, address: &TopicAddress, topic: &Value) -> Option<u64> {
    let report = is_converting(topic).then(|| Reports::new(cluster).read())?;
    Some(counts(cluster, &report, address, topic)?.0)
}

/// What the command has shown while it waits.
#[derive(Default)]
struct Display {
    bar: Option<Progress>,
    converted: u64,
    obstacle: Option<String>,
}

impl Display {
    fn show_counts(&mut self, (converted, all): (u64, u64)) {
        let start = || Progress::start("converting partitions", all, |count| count.to_string());
        let bar = self.bar.get_or_insert_with(start);
        bar.add(converted.saturating_sub(self.converted));
        self.converted = self.converted.max(converted);
    }

    fn show_obstacle(&mut self, obstacle: Option<&str>) {
        if let Some(new) = obstacle.filter(|_| obstacle != self.obstacle.as_deref()) {
            self.bar.iter().for_each(Progress::clear);
            words::complain(format_args!("waiting for {new}"));
        }
        self.obstacle = obstacle.map(str::to_owned);
    }
}
