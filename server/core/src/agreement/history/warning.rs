//! Writes the warning about foreign peers: nodes whose data belongs to another history.
//!
//! Only the operator can tell which side has the right data folders. So the text describes each
//! side by its origin, its age and its number of streams.

use crate::agreement::peers::{Peer, Peers};
use crate::agreement::report::{Origin, Report};
use crate::monitor::OperatorWarning;

const ADVICE: &str = "check each node's --data and volume, and put the right folders back, in any \
    order; the majority may be the wrong side. After a restore, stop the nodes of the old cluster, \
    and restore the same generation on every node. Only to give up a history, move the data \
    folders of its nodes away";

/// Returns the warning, if any peer has shown on its current link that it is foreign.
pub(super) fn foreign_peers(peers: &Peers) -> Option<OperatorWarning> {
    let foreign = peers
        .iter()
        .filter(|peer| peer.is_foreign() && !peer.is_history_unknown());
    let of_peer = |peer: &Peer| match peer.any_report() {
        Some(report) => format!("replica {} {}", peer.id, describe(report)),
        None => format!("replica {} has the data of an older build", peer.id),
    };
    let foreign: Vec<String> = foreign.map(of_peer).collect();
    (!foreign.is_empty()).then(|| {
        let message = format!(
            "the nodes have different histories, and refuse each other: this one {}; {}",
            describe(peers.own_report()),
            foreign.join("; ")
        );
        OperatorWarning {
            is_serious: true,
            ..OperatorWarning::new("settings_differ", message, ADVICE)
        }
    })
}

/// Describes the data of a report's sender, as the predicate of a sentence.
fn describe(report: &Report) -> String {
    if !report.condition.has_data {
        return "is empty".to_owned();
    }
    let origin = match &report.origin {
        Some(Origin { digest, source }) => format!("was restored from {source:?} ({digest:016x})"),
        None => "was not restored".to_owned(),
    };
    // Until a majority has `confirmed` the id, only the creation time of the oldest stream bounds
    // the age.
    let status = report.lineage;
    let age = |time: u64| span(report.clock.saturating_sub(time) / 1_000_000);
    let history = match (status.confirmed, status.oldest_stream_at) {
        (Some(known), _) => format!("history {:016x}, {} old", known.id, age(known.began_at)),
        (None, Some(time)) => format!("a history that is at least {} old", age(time)),
        (None, None) => "a history of unknown age".to_owned(),
    };
    let plural = if status.streams == 1 { "" } else { "s" };
    format!(
        "{origin}, and has {} stream{plural} of {history}",
        status.streams
    )
}

/// Formats a duration in the largest unit of which it has at least two.
fn span(seconds: u64) -> String {
    let units = [(86_400, "days"), (3_600, "hours"), (60, "minutes")];
    let fitting = units.into_iter().find(|(length, _)| seconds >= 2 * length);
    let (length, name) = fitting.unwrap_or((1, "s"));
    format!("{} {name}", seconds / length)
}
