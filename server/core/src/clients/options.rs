//! Validates the stream, topic and user options of protocol 0.12, and translates their creations
//! and updates into 0.11 requests, which is what the metadata log stores (spec chapter 11 section
//! 8, chapter 12 section 15).
//!
//! An option that promises more than Biplane provides is refused. Errors are status codes. The
//! *scope* of an option is the kind of resource that has it: a stream, a topic or a user.

use std::collections::BTreeSet;

use biplane_metadata_plane::options::{
    Durability, OptionDescription, Setting, describe_topic_options, describe_topic_options_with,
};
pub use biplane_metadata_plane::options::{KEEP_UNREAD, RETENTION_MODE, STRICT};
use biplane_metadata_plane::state::MetadataState;
use biplane_metadata_plane::state::users::UserStatus;
use biplane_wire::request::{
    CreateStream, CreateTopic, CreateUser, OptionScope, UpdateStream, UpdateTopic, UpdateUser,
};
use biplane_wire::v12::status::{OPTION_NOT_RESETTABLE, OPTION_NOT_UPDATABLE, READ_ONLY_OPTION};
use biplane_wire::v12::{Resource, UpdateResource};
use biplane_wire::{
    Codec as _, ErrorCode, Name, Operation, Options, TlvBuilder, TlvField, TlvKind,
};

// The flags of an option in the reply to `DescribeOptions`.
pub const UPDATABLE: u8 = 1;
pub const RESETTABLE: u8 = 2;
pub const READ_ONLY: u8 = 8;

pub const DURABILITY: &str = "durability";
pub const FACTOR: &str = "replication_factor";
pub const RESIZE: &str = "partition_resize_policy";
pub const COMPRESSION: &str = "compression_algorithm";
/// What users are told who give a topic the compression `gzip`.
pub const GZIP_NOTICE: &str = "compression_algorithm=gzip has no effect; the node setting \
                                      partition.compress compresses all topics";
pub(super) const KEY_SOURCE: &str = "encryption_key_source";

const MALFORMED: u32 = ErrorCode::InvalidCommand.as_u32();
const BAD_VALUE: u32 = ErrorCode::InvalidOptionValue.as_u32();

/// Returns the options that exist for a scope. The defaults that depend on the cluster are
/// placeholders; [`describe`] has the real ones.
pub fn catalog(scope: OptionScope) -> Vec<OptionDescription> {
    describe(scope, 0, Durability::Persisted)
}

/// Returns the options of a scope, with their defaults in a cluster of `nodes` nodes.
pub fn describe(
    scope: OptionScope,
    nodes: u8,
    default_durability: Durability,
) -> Vec<OptionDescription> {
    let text = |key, default: &str, description| OptionDescription {
        key,
        kind: TlvKind::STRING,
        default: default.into(),
        description,
    };
    match scope {
        OptionScope::Topic => {
            let added = vec![
                text("name", "", "The name of the topic."),
                text(
                    RESIZE,
                    "mutable",
                    "Whether partitions can be added and deleted: mutable or fixed.",
                ),
                text(
                    "primaries",
                    "gathered",
                    "Where partitions are led: gathered on one node, or spread.",
                ),
                text(
                    RETENTION_MODE,
                    KEEP_UNREAD,
                    "Whether retention waits for consumers: keep-unread, or strict if it does not.",
                ),
                OptionDescription {
                    kind: TlvKind::U32,
                    default: u32::from(nodes).encode(),
                    ..text(
                        FACTOR,
                        "",
                        "The least number of copies. Every node stores every partition.",
                    )
                },
            ];
            [describe_topic_options_with(default_durability), added].concat()
        }
        OptionScope::Stream => vec![
            text("name", "", "The name of the stream."),
            text(
                KEY_SOURCE,
                "none",
                "Whose key encrypts the messages: none or server.",
            ),
        ],
        OptionScope::User => vec![
            text("username", "", "The name of the user."),
            text(
                "status",
                "active",
                "Whether the user can log in: active or inactive.",
            ),
        ],
    }
}

/// Returns the flags of an option, which say whether an update may change or reset it.
pub fn flags(key: &str) -> u8 {
    match key {
        "name" | "username" | "status" | DURABILITY => UPDATABLE,
        "message_expiry" | "max_topic_size" | RETENTION_MODE => UPDATABLE | RESETTABLE,
        KEY_SOURCE => READ_ONLY,
        _ => 0,
    }
}

fn require(condition: bool, status: u32) -> Result<(), u32> {
    condition.then_some(()).ok_or(status)
}

fn check_keys(scope: OptionScope, keys: &[&str]) -> Result<(), u32> {
    let known = catalog(scope);
    let is_known = |key: &&str| known.iter().any(|it| it.key == *key);
    require(
        keys.iter().all(is_known),
        ErrorCode::UnsupportedOptionKey.as_u32(),
    )?;
    require(
        keys.iter().all(|key| flags(key) != READ_ONLY),
        READ_ONLY_OPTION,
    )
}

/// Returns the body of a creation without the options that are only checked and not stored. Returns
/// `None` for any other operation.
pub(super) fn creation(
    operation: Operation,
    body: &[u8],
    nodes: u8,
) -> Result<Option<Vec<u8>>, u32> {
    let (scope, options) = match operation {
        Operation::CreateTopic => (
            OptionScope::Topic,
            CreateTopic::decode(body).map(|it| it.options),
        ),
        Operation::CreateStream => (
            OptionScope::Stream,
            CreateStream::decode(body).map(|it| it.options),
        ),
        Operation::CreateUser => (
            OptionScope::User,
            CreateUser::decode(body).map(|it| it.options),
        ),
        _ => return Ok(None),
    };
    let options = options.or(Err(MALFORMED))?;
    check_keys(
        scope,
        &options.iter().map(|(key, _)| key).collect::<Vec<_>>(),
    )?;
    let mut stored = TlvBuilder::new();
    for (key, value) in options.iter() {
        match key {
            FACTOR => {
                let factor = value.as_u32().map(u64::from).or(value.as_u64());
                let factor = factor.or_else(|| value.as_str()?.parse().ok());
                let is_met = (1..=u64::from(nodes)).contains(&factor.ok_or(BAD_VALUE)?);
                require(is_met, ErrorCode::InvalidReplicationFactor.as_u32())?;
            }
            RESIZE if value.as_str() != Some("fixed") => {
                require(value.as_str() == Some("mutable"), BAD_VALUE)?
            }
            "name" | "username" | "status" => return Err(BAD_VALUE),
            _ => _ = stored.option(key, value.kind, value.data),
        }
    }
    // The options are the last field of each of these bodies.
    Ok(Some(
        [&body[..body.len() - options.bytes().len()], stored.bytes()].concat(),
    ))
}

/// Whether the request would store a topic's resize policy.
pub(super) fn has_resize_policy(operation: Operation, body: &[u8]) -> bool {
    operation == Operation::CreateTopic
        && CreateTopic::decode(body).is_ok_and(|topic| topic.options.get(RESIZE).is_some())
}

/// Whether the request, in the form of protocol 0.11, turns strict retention on.
pub(super) fn sets_strict_retention(operation: Operation, body: &[u8]) -> bool {
    let options = match operation {
        Operation::CreateTopic => CreateTopic::decode(body).map(|topic| topic.options),
        Operation::UpdateTopic => UpdateTopic::decode(body).map(|topic| topic.options),
        _ => return false,
    };
    options.is_ok_and(|it| {
        it.get(RETENTION_MODE)
            .is_some_and(|mode| mode.as_str() == Some(STRICT))
    })
}

/// An `UpdateResource` request, translated into an update of protocol 0.11.
pub(super) struct Update {
    pub(super) operation: Operation,
    pub(super) body: Vec<u8>,
    /// The update repeats the topic's current name, so it would undo a concurrent rename.
    pub(super) keeps_name: bool,
}

/// Validates and translates an `UpdateResource` request: a patch that sets some options of a
/// resource, and resets others to their defaults.
pub(super) fn update(state: &MetadataState, body: &[u8]) -> Result<Update, u32> {
    let patch = UpdateResource::decode(body).or(Err(MALFORMED))?;
    let (scope, name_key, bad_name) = match patch.resource {
        Resource::Topic(..) => (OptionScope::Topic, "name", ErrorCode::InvalidTopicName),
        Resource::Stream(_) => (OptionScope::Stream, "name", ErrorCode::InvalidStreamName),
        _ => (OptionScope::User, "username", ErrorCode::InvalidUsername),
    };
    let reset = || patch.reset.iter().map(Name::as_str);
    let keys: Vec<&str> = patch.options.iter().map(|it| it.0).chain(reset()).collect();
    require(
        !keys.is_empty() && BTreeSet::from_iter(&keys).len() == keys.len(),
        MALFORMED,
    )?;
    check_keys(scope, &keys)?;
    require(
        keys.iter().all(|key| flags(key) & UPDATABLE != 0),
        OPTION_NOT_UPDATABLE,
    )?;
    require(
        reset().all(|key| flags(key) & RESETTABLE != 0),
        OPTION_NOT_RESETTABLE,
    )?;
    let name = patch
        .options
        .get(name_key)
        .map(|it| Name::new(it.as_str()?).ok());
    let new_name = name.map(|it| it.ok_or(bad_name.as_u32())).transpose()?;
    // A missing target is not refused here. The request goes to the metadata plane, so that a retry
    // finds its cached reply.
    let name_or = |current| new_name.map_or(Name::new(current).or(Err(MALFORMED)), Ok);
    let stored = stored_options(&patch)?;
    let options = Options::parse(&stored).or(Err(MALFORMED))?;
    let (operation, body) = match patch.resource {
        Resource::Topic(stream, topic) => {
            require(new_name.is_some() || !options.is_empty(), MALFORMED)?;
            let found = state.streams().topic(&stream, &topic);
            // A 0.11 update always has a name. The dash stands in for that of a missing topic.
            let name = name_or(found.map_or("-", |(_, topic)| &topic.name))?;
            (
                Operation::UpdateTopic,
                UpdateTopic {
                    stream,
                    topic,
                    name,
                    options,
                }
                .encode(),
            )
        }
        Resource::Stream(stream) => {
            let name = new_name.ok_or(MALFORMED)?;
            (
                Operation::UpdateStream,
                UpdateStream {
                    stream,
                    name,
                    options,
                }
                .encode(),
            )
        }
        Resource::User(user) => {
            let status = patch.options.get("status").map(user_status).transpose()?;
            (
                Operation::UpdateUser,
                UpdateUser {
                    user,
                    username: new_name,
                    status,
                    options,
                }
                .encode(),
            )
        }
        _ => return Err(MALFORMED),
    };
    let keeps_name = operation == Operation::UpdateTopic && new_name.is_none();
    Ok(Update {
        operation,
        body,
        keeps_name,
    })
}

/// Encodes the topic options to store. A value of zero keeps the stored value, and a reset stores
/// the default.
fn stored_options(patch: &UpdateResource<'_>) -> Result<Vec<u8>, u32> {
    let mut stored = TlvBuilder::new();
    let is_reset = |key: &str| patch.reset.iter().any(|reset| reset.as_str() == key);
    // The metadata plane checks the mode.
    if let Some(mode) = patch.options.get(RETENTION_MODE) {
        stored.option(RETENTION_MODE, mode.kind, mode.data);
    } else if is_reset(RETENTION_MODE) {
        stored.option(RETENTION_MODE, TlvKind::STRING, KEEP_UNREAD.as_bytes());
    }
    for it in describe_topic_options() {
        if let Some(value) = patch.options.get(it.key) {
            let setting = Setting::parse(it.key, &value).flatten().ok_or(BAD_VALUE)?;
            if !setting.asks_for_default() {
                stored.option(it.key, it.kind, &setting.canonical().1);
            }
        } else if is_reset(it.key) {
            stored.option(it.key, it.kind, &it.default);
        }
    }
    Ok(stored.into_bytes())
}

fn user_status(value: TlvField<'_>) -> Result<u8, u32> {
    match value.as_str() {
        Some("active") => Ok(UserStatus::Active.as_u8()),
        Some("inactive") => Ok(UserStatus::Inactive.as_u8()),
        _ => Err(ErrorCode::InvalidUserStatus.as_u32()),
    }
}
