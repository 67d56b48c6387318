//! Hurries a slow lookup by asking for all names of the system's search list at once.
//!
//! The system tries one domain after another, and waits for a silent name server each time: 20 s
//! with the `ndots:5` and three domains of Kubernetes. Side by side, the same queries take 5 s.

use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Duration;
use std::{env, fs, io, thread};

/// How long the system's own search runs alone, and the pause between two parallel searches.
const HEAD_START: Duration = Duration::from_millis(500);
/// Queries that the process has in flight. Each holds a thread, and cannot be cancelled.
const QUERIES_MAX: usize = 256;

static QUERIES: AtomicUsize = AtomicUsize::new(0);

type Answer = io::Result<Vec<IpAddr>>;

/// The answer of `ask` for `name`, or for the full name at which its search would end. It blocks.
pub(super) fn look_up(name: &str, ask: fn(&str) -> Answer) -> Answer {
    if name.parse::<IpAddr>().is_ok() || name.eq_ignore_ascii_case("localhost") {
        return ask(name);
    }
    let (sender, answers) = mpsc::channel();
    let start = |rank: Option<usize>, query: String| {
        let sender = sender.clone();
        let permit = LookupPermit::take()?;
        let thread = thread::Builder::new().name("lookup".to_owned());
        thread.spawn(move || {
            let _ = sender.send((rank, ask(&query)));
            drop(permit);
        })
    };
    start(None, name.to_owned())?;
    // By rank in the search list; `None` while the query runs.
    let mut round: Vec<Option<Answer>> = Vec::new();
    loop {
        match answers.recv_timeout(HEAD_START) {
            // Only the system's own search may end in a failure: it knows sources besides DNS.
            Ok((None, answer)) => return answer,
            Ok((Some(rank), answer)) => round[rank] = Some(answer),
            Err(_) if round.iter().all(Option::is_some) => {
                round.clear();
                for (rank, query) in full_names(name, &settings()).into_iter().enumerate() {
                    // A query that cannot start stays unanswered, so no later name takes its turn.
                    let _ = start(Some(rank), query);
                    round.push(None);
                }
            }
            Err(_) => {}
        }
        let first_open = round.iter().find(|answer| !matches!(answer, Some(Err(_))));
        if let Some(Some(Ok(addresses))) = first_open {
            return Ok(addresses.clone());
        }
    }
}

/// One of the [`QUERIES_MAX`], until dropped.
struct LookupPermit;

impl LookupPermit {
    fn take() -> io::Result<Self> {
        let taken = QUERIES.fetch_add(1, Ordering::Relaxed);
        let permit = Self;
        if taken < QUERIES_MAX {
            Ok(permit)
        } else {
            Err(io::Error::other("too many lookups wait for an answer"))
        }
    }
}

impl Drop for LookupPermit {
    fn drop(&mut self) {
        QUERIES.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The resolver's file, and as further lines the variables that override it.
fn settings() -> String {
    let mut text = fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    for (keyword, variable) in [("\nsearch ", "LOCALDOMAIN"), ("\noptions ", "RES_OPTIONS")] {
        if let Ok(value) = env::var(variable) {
            text.extend([keyword, &value]);
        }
    }
    text
}

/// The names that the system tries for `name`, in its order; none if it does not search.
fn full_names(name: &str, settings: &str) -> Vec<String> {
    let mut domains = Vec::new();
    let mut ndots = 1;
    for line in settings.lines() {
        let mut words = line
            .split_whitespace()
            .take_while(|word| !word.starts_with(['#', ';']));
        match words.next() {
            Some("search" | "domain") => domains = words.collect(),
            Some("options") => {
                let values = words.filter_map(|word| word.strip_prefix("ndots:")?.parse().ok());
                ndots = values.last().unwrap_or(ndots);
            }
            _ => {}
        }
    }
    if domains.is_empty() || name.ends_with('.') {
        return Vec::new();
    }
    if name.matches('.').count() >= ndots {
        domains.insert(0, "")
    } else {
        domains.push("")
    }
    let within = |domain: &str| match domain.trim_matches('.') {
        "" => format!("{name}."),
        domain => format!("{name}.{domain}."),
    };
    domains.into_iter().map(within).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_names_come_in_the_order_of_the_system() {
        for (name, settings, expected) in [
            (
                "n.s",
                "search a b.\noptions rotate ndots:5",
                "n.s.a. n.s.b. n.s.",
            ),
            ("n.s", "search a # b", "n.s. n.s.a."),
            ("n", "search a\ndomain b\n;search c", "n.b. n."),
            ("n.", "search a", ""),
            ("n", "options ndots:5", ""),
        ] {
            assert_eq!(full_names(name, settings).join(" "), expected);
        }
    }
}
