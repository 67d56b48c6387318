//! Decides when a deletion or purge over HTTP needs the precondition `created_at`.
//!
//! HTTP takes every number in a path for an id. An SDK may create the topics "1" and "2", which get
//! the ids 0 and 1, so a request that means the topic "1" would delete "2".

use biplane_metadata_plane::state::MetadataState;
use biplane_wire::Identifier;

/// The words of a path that name what is deleted, and what contains it.
#[derive(Debug)]
pub enum DeletionPath {
    User(String),
    /// A stream, one of its topics, and one of that topic's consumer groups, or the first of those.
    Stream(Vec<String>),
}

impl DeletionPath {
    /// The kind of object and the number, if a word is one object's id and another's name.
    pub fn ambiguity(&self, state: &MetadataState) -> Option<(&'static str, String)> {
        // The search ends at the first word that is ambiguous, or that names nothing.
        let search = || match self {
            Self::User(word) => find("user", word, |it| state.users().user(it)).map(drop),
            Self::Stream(words) => {
                let word = |index: usize| words.get(index).ok_or(None);
                let stream = find("stream", word(0)?, |it| state.streams().stream(it))?;
                let topic = find("topic", word(1)?, |it| stream.topic(it))?;
                find("consumer group", word(2)?, |it| topic.group(it)).map(drop)
            }
        };
        search().err()?
    }
}

/// The object that HTTP takes `word` for.
fn find<'a, T>(
    kind: &'static str,
    word: &str,
    look_up: impl Fn(&Identifier<'_>) -> Option<&'a T>,
) -> Result<&'a T, Option<(&'static str, String)>> {
    let by_name = Identifier::named(word).ok().and_then(|name| look_up(&name));
    let Ok(id) = word.parse() else {
        return by_name.ok_or(None);
    };
    match (look_up(&Identifier::Numeric(id)), by_name) {
        (Some(by_id), Some(by_name)) if !std::ptr::eq(by_id, by_name) => {
            Err(Some((kind, word.to_owned())))
        }
        (by_id, _) => by_id.ok_or(None),
    }
}
