//! Keeps secrets out of the errors about a wrong command line, in which clap quotes the wrong word.

use clap::Error;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::config::HIDDEN;

/// The flags whose value is a secret. One that begins with `-` is taken for another flag.
const SECRET_FLAGS: [&str; 2] = ["--password", "--token"];
/// No flag or subcommand has a longer name.
const NAME_MAX: usize = 32;

/// Replaces the quoted word by its position, if the word may be a secret.
pub(super) fn hide(mut error: Error) -> Error {
    let context = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };
    let word = match error.get(context) {
        Some(ContextValue::String(word)) if !word.is_empty() => word.clone(),
        _ => return error,
    };
    let words = std::env::args_os().skip(1);
    let words = Vec::from_iter(words.map(|it| it.to_string_lossy().into_owned()));
    if !may_be_secret(error.kind(), &word, &words) {
        return error;
    }
    // The word may be only a part of an argument, as in `--flag=word`.
    let whole = words.iter().rposition(|it| *it == word);
    let position = whole.or_else(|| words.iter().rposition(|it| it.contains(&word)));
    let which = position.map_or("it".to_owned(), |at| format!("argument {}", at + 1));
    let tip = format!("{which} is not shown, because it may contain a secret");
    error.insert(context, ContextValue::String(HIDDEN.to_owned()));
    // This also replaces clap's own tips, which quote the word.
    let tips = ContextValue::StyledStrs(vec![tip.into()]);
    error.insert(ContextKind::Suggested, tips);
    error
}

/// Whether `word`, which an error of this kind quotes from the arguments `words`, may be a secret.
fn may_be_secret(kind: ErrorKind, word: &str, words: &[String]) -> bool {
    let is_of_name = |byte: u8| byte.is_ascii_lowercase() || b"-_".contains(&byte);
    let is_name = word.len() <= 2 || word.len() <= NAME_MAX && word.bytes().all(is_of_name);
    let is_secret_value =
        |pair: &[String]| SECRET_FLAGS.contains(&pair[0].as_str()) && pair[1].starts_with(word);
    match kind {
        ErrorKind::UnknownArgument => {
            !word.starts_with('-') || !is_name || words.windows(2).any(is_secret_value)
        }
        ErrorKind::InvalidSubcommand => !is_name,
        // As in `--password-stdin=PASSWORD`.
        ErrorKind::TooManyValues => true,
        // As in `--address USER:PASSWORD@HOST`.
        _ => words.iter().any(|it| {
            let login = it.rsplit_once('@').map(|(login, _)| login);
            it.contains(word) && login.is_some_and(|login| login.contains(':'))
        }),
    }
}
