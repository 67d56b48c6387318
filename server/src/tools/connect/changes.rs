//! Changes that take effect once, and are reported correctly, although an answer is lost.
//!
//! A command meets a lost answer in one of two ways. It gets no answer, which is
//! [`Error::Uncertain`]. Or the request is sent again, by a proxy or because it is a PUT, and the
//! command gets the refusal of that repeat. In both cases it checks what the cluster has now.

use std::time::Instant;

use serde_json::Value;

use super::{Cluster, Error, Outcome, PAUSE, RETRY_TIMEOUT};
use crate::tools::words;

/// How often a change is sent while its answers are lost.
const ATTEMPTS_MAX: usize = 4;

/// `target` with the condition that it is still the stream, topic or user whose record is `seen`.
/// A record that the user may not read is null, and adds no condition.
pub(in crate::tools) fn of_incarnation(seen: &Value, target: &str) -> String {
    let joint = if target.contains('?') { '&' } else { '?' };
    match seen.get("created_at") {
        Some(created_at) => format!("{target}{joint}created_at={created_at}"),
        None => target.to_owned(),
    }
}

fn explain_missing(error: Error) -> Error {
    if error.has_status(404) {
        "it was deleted or renamed in the meantime; whatever has its place is untouched".into()
    } else {
        error
    }
}

impl Cluster {
    /// Changes the stream, topic or user whose record is `seen`, but never a later one with the
    /// same id.
    pub(in crate::tools) fn change(
        &self,
        seen: &Value,
        method: &'static str,
        target: &str,
        body: &Value,
    ) -> Outcome<Value> {
        self.ask(method, &of_incarnation(seen, target), body)
            .map_err(explain_missing)
    }

    /// Makes a change with `attempt`. After a lost answer, or a refusal that `may_be_of_repeat`,
    /// `check` gets that error and returns the change's result if the cluster has it. If the
    /// cluster lacks it and the answer was lost, the change is sent again.
    pub(in crate::tools) fn settle<T>(
        &self,
        attempt: impl Fn() -> Outcome<T>,
        may_be_of_repeat: impl Fn(&Error) -> bool,
        check: impl Fn(&Error) -> Outcome<Option<T>>,
    ) -> Outcome<T> {
        // The node that first gave no answer, and when.
        let mut loss = None;
        let mut attempts = 0;
        loop {
            attempts += 1;
            let error = match attempt() {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            if let (Error::Uncertain(address), None) = (&error, loss) {
                words::complain(format_args!(
                    "{address} did not answer; finding out whether it made the change"
                ));
                loss = Some((*address, Instant::now()));
            }
            let Some((address, since)) = loss else {
                if !may_be_of_repeat(&error) {
                    return Err(error);
                }
                let found = self.with_retries(RETRY_TIMEOUT, || check(&error));
                return found.ok().flatten().ok_or(error);
            };
            let time_left = RETRY_TIMEOUT.saturating_sub(since.elapsed());
            let is_lost = matches!(error, Error::Uncertain(_));
            match self.with_retries(time_left, || check(&error)) {
                Ok(Some(result)) => return Ok(result),
                Ok(None) if !is_lost && !error.is_transient() => return Err(error),
                Ok(None) if attempts < ATTEMPTS_MAX && since.elapsed() < RETRY_TIMEOUT => {}
                // The first request may still take effect.
                _ => return Err(Error::Uncertain(address)),
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// Makes a change that does no harm when it arrives twice.
    pub(in crate::tools) fn repeat<T>(&self, attempt: impl Fn() -> Outcome<T>) -> Outcome<T> {
        self.settle(attempt, |_| false, |_| Ok(None))
    }

    /// Deletes the record at `path`, which ends with its id. `seen` is that record, or the topic of
    /// a consumer group. It also succeeds if another client has just deleted the record.
    pub(in crate::tools) fn delete(&self, seen: &Value, path: &str) -> Outcome<()> {
        self.delete_unless(seen, path, |_| false)
    }

    /// Like [`Self::delete`], but a refusal that `proves_deletion` counts as success.
    pub(in crate::tools) fn delete_unless(
        &self,
        seen: &Value,
        path: &str,
        proves_deletion: impl Fn(&Error) -> bool,
    ) -> Outcome<()> {
        let target = of_incarnation(seen, path);
        let attempt = || match self.ask("DELETE", &target, &Value::Null) {
            Err(error) if !proves_deletion(&error) => Err(error),
            _ => Ok(()),
        };
        let check = |refusal: &Error| {
            let is_gone = match self.read(path) {
                Ok(now) => now
                    .get("created_at")
                    .is_some_and(|time| *time != seen["created_at"]),
                Err(error) if proves_deletion(&error) => true,
                Err(error) if error.has_status(404) => self.has_parent(path)?,
                // The user's rights on the record end with it.
                Err(error) if error.has_status(403) => refusal.has_status(404),
                Err(error) => return Err(error),
            };
            Ok(is_gone.then_some(()))
        };
        self.settle(attempt, |error| error.has_status(404), check)
            .map_err(explain_missing)
    }

    /// A topic is also missing at `path` if its stream has only been renamed.
    fn has_parent(&self, path: &str) -> Outcome<bool> {
        let parent = path.rsplitn(3, '/').nth(2).filter(|it| !it.is_empty());
        match parent.map(|parent| self.read(parent)) {
            Some(Err(error)) if error.has_status(404) => Ok(false),
            Some(Err(error)) if !error.has_status(403) => Err(error),
            _ => Ok(true),
        }
    }
}
