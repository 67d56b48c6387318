//! Decides which stream, topic, group, consumer or user a word of the command line means.
//!
//! Only a number can mean two objects. An SDK may create the topics "1" and "2", which get the ids
//! 0 and 1, and the HTTP API takes every number for an id. So each command passes its words through
//! a [`Resolver`]:
//!
//! | The number is | Result |
//! |---|---|
//! | an id, and no other object's name | that id |
//! | one object's id and another's name | refused |
//! | only a name | that object, but refused for [`Intent::DeleteOrGrant`] |
//!
//! `--by-id` and `--by-name` choose one meaning. A word that is no number costs no request.

mod lookup;

use std::fmt;

use biplane_wire::Identifier;
use clap::ValueEnum;

pub(super) use self::lookup::stream_records;
use self::lookup::{Candidates, Lookup, Match};
use super::connect::{Cluster, Outcome, segment};

// A doc comment would become the help of each command that has these.
#[derive(Default, clap::Args)]
pub(super) struct Numbers {
    /// Take numbers as ids: all, or only those of some kinds, as in --by-id=stream,group
    #[arg(long, value_name = "KINDS", num_args = 0..=1, require_equals = true)]
    #[arg(value_delimiter = ',', hide_possible_values = true)]
    by_id: Option<Vec<Kind>>,
    /// Take numbers as names: all, or only those of some kinds, as in --by-name=topic
    #[arg(long, value_name = "KINDS", num_args = 0..=1, require_equals = true)]
    #[arg(value_delimiter = ',', hide_possible_values = true)]
    by_name: Option<Vec<Kind>>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Kind {
    Stream,
    Topic,
    Group,
    Consumer,
    User,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stream => "stream",
            Self::Topic => "topic",
            Self::Group => "group",
            Self::Consumer => "consumer",
            Self::User => "user",
        })
    }
}

#[derive(Clone, Copy)]
enum Meaning {
    Id,
    Name,
}

/// What a command does with the objects that it is given.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Intent {
    /// Shows the figures of topics, for which `read_servers` is enough.
    Monitor,
    Use,
    /// Needs the client protocol anyway, so the lookup may use the nodes' TCP ports too.
    SendOrPoll,
    /// A script that deletes id 5 twice must not hit the object named "5" the second time.
    DeleteOrGrant,
}

impl Numbers {
    /// For words that the user has not typed, and that are known to be names.
    pub(super) fn as_names() -> Self {
        Self {
            by_id: None,
            by_name: Some(Vec::new()),
        }
    }

    pub(super) fn resolver<'a>(&'a self, cluster: &'a Cluster, intent: Intent) -> Resolver<'a> {
        Resolver {
            numbers: self,
            cluster,
            intent,
        }
    }

    /// For a word that may be the name of an object that the command is to create. No lookup can
    /// tell then what a number means.
    pub(super) fn require_meaning(&self, kind: Kind, word: &str) -> Outcome<()> {
        if word.parse::<u32>().is_err() || self.meaning(kind)?.is_some() {
            return Ok(());
        }
        Err(format!(
            "{word} may be the id or the name of a {kind}; add --by-id={kind} or \
             --by-name={kind}. The name of a new {kind} needs a letter"
        )
        .into())
    }

    /// A flag that names the kind overrules one without kinds.
    fn meaning(&self, kind: Kind) -> Outcome<Option<Meaning>> {
        let rank = |flag: Option<&[Kind]>| match flag {
            Some(kinds) if kinds.contains(&kind) => 2,
            Some([]) => 1,
            _ => 0,
        };
        match (rank(self.by_id.as_deref()), rank(self.by_name.as_deref())) {
            (0, 0) => Ok(None),
            (id, name) if id > name => Ok(Some(Meaning::Id)),
            (id, name) if id < name => Ok(Some(Meaning::Name)),
            _ => Err(format!("both --by-id and --by-name apply to the {kind}").into()),
        }
    }
}

/// A word whose meaning is decided. The object need not exist.
#[derive(Clone)]
pub(super) enum Target {
    /// A name that is no number.
    Name(String),
    Id(u32),
    /// An object whose name is known, and which requests address by its id.
    Found {
        id: u32,
        name: String,
    },
}

impl Target {
    /// How the HTTP API addresses it in a query.
    pub(super) fn key(&self) -> String {
        match self {
            Self::Name(name) => name.clone(),
            Self::Id(id) | Self::Found { id, .. } => id.to_string(),
        }
    }

    /// How the HTTP API addresses it in a path.
    pub(super) fn segment(&self) -> String {
        segment(&self.key()).to_string()
    }

    /// Its name, or its id if the name is not known.
    pub(super) fn word(&self) -> String {
        match self {
            Self::Name(name) | Self::Found { name, .. } => name.clone(),
            Self::Id(id) => id.to_string(),
        }
    }

    pub(super) fn identifier(&self) -> Identifier<'_> {
        match self {
            Self::Name(name) => Identifier::named(name).expect("a name of 1 to 255 bytes"),
            Self::Id(id) | Self::Found { id, .. } => Identifier::Numeric(*id),
        }
    }

    /// The argument for a printed command, with the flag that a number needs.
    pub(super) fn argument(&self, kind: Kind) -> String {
        match self {
            Self::Name(name) => name.clone(),
            Self::Id(id) | Self::Found { id, .. } => format!("{id} --by-id={kind}"),
        }
    }
}

/// Follows the kind in a sentence: `topic "orders"`, or `topic with id 1`.
impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) | Self::Found { name, .. } => write!(f, "{name:?}"),
            Self::Id(id) => write!(f, "with id {id}"),
        }
    }
}

/// One object in a list.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) id: u32,
    /// `None` for a consumer, of whose name the cluster keeps only a hash.
    pub(super) name: Option<String>,
}

#[derive(Clone, Copy)]
pub(super) struct Resolver<'a> {
    numbers: &'a Numbers,
    cluster: &'a Cluster,
    intent: Intent,
}

impl<'a> Resolver<'a> {
    pub(super) fn cluster(&self) -> &'a Cluster {
        self.cluster
    }

    pub(super) fn stream(&self, word: &str) -> Outcome<Target> {
        self.look_up(Lookup::Stream, word)
    }

    pub(super) fn topic(&self, stream: &Target, word: &str) -> Outcome<Target> {
        self.look_up(Lookup::Topic(stream), word)
    }

    pub(super) fn group(&self, stream: &Target, topic: &Target, word: &str) -> Outcome<Target> {
        self.look_up(Lookup::Group(stream, topic), word)
    }

    pub(super) fn user(&self, word: &str) -> Outcome<Target> {
        self.look_up(Lookup::User, word)
    }

    /// For a command that has read all objects of this kind already.
    pub(super) fn among(&self, kind: Kind, word: &str, entries: &[Entry]) -> Outcome<Target> {
        self.resolve(kind, word, |id| Ok(Candidates::among(entries, id, word)))
    }

    /// The optional stream and topic that narrow a list. `shop/orders` is a topic, unless a stream
    /// has that name.
    pub(super) fn filter(
        &self,
        stream: Option<&str>,
        topic: Option<&str>,
    ) -> Outcome<(Option<Target>, Option<Target>)> {
        let Some(word) = stream else {
            return Ok((None, None));
        };
        let is_no_stream = || {
            let record = self.cluster.read(&format!("/streams/{}", segment(word)));
            record.is_err_and(|error| error.has_status(404))
        };
        let (stream, topic) = match split_topic_path(word) {
            Some((stream, inner)) if topic.is_none() && is_no_stream() => (stream, Some(inner)),
            _ => (word, topic),
        };
        let stream = self.stream(stream)?;
        let topic = topic.map(|word| self.topic(&stream, word)).transpose()?;
        Ok((Some(stream), topic))
    }

    fn look_up(&self, lookup: Lookup<'_>, word: &str) -> Outcome<Target> {
        let find = |id| lookup.candidates(self.cluster, self.intent, id, word);
        self.resolve(lookup.kind(), word, find)
    }

    fn resolve(
        &self,
        kind: Kind,
        word: &str,
        find: impl FnOnce(u32) -> Outcome<Candidates>,
    ) -> Outcome<Target> {
        let Ok(number) = word.parse::<u32>() else {
            return Ok(Target::Name(word.to_owned()));
        };
        let meaning = self.numbers.meaning(kind)?;
        if matches!(meaning, Some(Meaning::Id)) {
            return Ok(Target::Id(number));
        }
        let Candidates { by_id, by_name } = find(number)?;
        let found = |id| Target::Found {
            id,
            name: word.to_owned(),
        };
        let named = |id| format!("the name of the {kind} with id {id}");
        let refusal = match (meaning, by_id, by_name) {
            (None, _, Match::Absent) => return Ok(Target::Id(number)),
            (Some(_), _, Match::Absent) => format!("there is no {kind} named {word:?}"),
            (Some(_), _, Match::Visible(entry)) => return Ok(found(entry.id)),
            (None, _, Match::Visible(entry)) if entry.id == number => return Ok(found(number)),
            (Some(_), _, Match::Hidden) | (None, Match::Absent, Match::Hidden) => {
                format!("this user has no right to look up the {kind} named {word:?}")
            }
            (None, Match::Absent, Match::Visible(entry)) => match self.intent {
                Intent::Monitor | Intent::Use | Intent::SendOrPoll => return Ok(found(entry.id)),
                Intent::DeleteOrGrant => format!(
                    "no {kind} has the id {number}, but {word:?} is {}; add --by-name={kind} if \
                     you mean that {kind}",
                    named(entry.id)
                ),
            },
            (None, by_id, by_name) => {
                let hidden = format!("a {kind} that this user may not see");
                let of_id = match by_id {
                    Match::Visible(Entry {
                        name: Some(name), ..
                    }) => format!("the {kind} {name:?}"),
                    Match::Visible(_) => format!("a {kind}"),
                    Match::Absent | Match::Hidden => hidden.clone(),
                };
                let of_name = match by_name {
                    Match::Visible(entry) => named(entry.id),
                    Match::Absent | Match::Hidden => format!("the name of {hidden}"),
                };
                format!(
                    "{word} is ambiguous: it is the id of {of_id}, and {of_name}; add \
                     --by-id={kind} or --by-name={kind}"
                )
            }
        };
        Err(refusal.into())
    }
}

/// Splits `shop/orders`. With more slashes it is not clear where the stream's name ends.
pub(super) fn split_topic_path(word: &str) -> Option<(&str, &str)> {
    let (stream, topic) = word.split_once('/')?;
    (!stream.is_empty() && !topic.is_empty() && !topic.contains('/')).then_some((stream, topic))
}
