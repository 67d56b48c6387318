//! Accepts `shop/orders` for the two arguments `STREAM TOPIC` of any command.
//!
//! A name may contain a slash. So the word is split only if the command line lacks an argument
//! without that, and a line that is valid as it stands keeps its meaning.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{ArgMatches, Command, Error};

use crate::tools::names::split_topic_path;

/// Parses the arguments of the process.
pub(super) fn parse(command: &Command) -> Result<ArgMatches, Error> {
    let words = Vec::from_iter(std::env::args_os());
    let mut error = match command.clone().try_get_matches_from(&words) {
        Err(error) if error.kind() == ErrorKind::MissingRequiredArgument => error,
        parsed => return parsed,
    };
    let lenient = command.clone().ignore_errors(true);
    let partial = lenient.try_get_matches_from(&words).ok();
    let path = partial.as_ref().and_then(|it| value(it, "stream"));
    let Some((path, (stream, topic))) = path.zip(path.and_then(split_topic_path)) else {
        return Err(error);
    };
    // The value of a flag may be the same word.
    for at in (0..words.len()).filter(|at| words[*at] == path) {
        let mut split = words.clone();
        split.splice(at..=at, [stream, topic].map(OsString::from));
        match command.clone().try_get_matches_from(split) {
            Ok(matches)
                if value(&matches, "stream") == Some(stream)
                    && value(&matches, "topic") == Some(topic) =>
            {
                return Ok(matches);
            }
            Err(other) if other.kind() == ErrorKind::MissingRequiredArgument => error = other,
            _ => {}
        }
    }
    Err(error)
}

/// The argument `id` of the innermost subcommand.
fn value<'a>(matches: &'a ArgMatches, id: &str) -> Option<&'a str> {
    let nested = std::iter::successors(Some(matches), |it| Some(it.subcommand()?.1));
    nested.last()?.try_get_raw(id).ok()??.next()?.to_str()
}
