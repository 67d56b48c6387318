//! Describes a client's request for the audit log: its action, its object, and the permission that
//! it needs. Numeric ids become names, because ids are reused after a deletion.

use biplane_metadata_plane::state::MetadataState;
use biplane_metadata_plane::state::users::UserStatus;
use biplane_wire::request::{ClientRequest, PollMessages, command_of};
use biplane_wire::v12::{Fetch, GetRoute, code};
use biplane_wire::{
    ClientCode, Codec as _, Identifier, Operation, OptionalPermissions, Options, RequestHeader,
    SendMessages, TlvField,
};

use super::AuditEvent;

/// Returns the name of the narrowest permission that allows a request.
pub(crate) fn right_for(header: &RequestHeader) -> &'static str {
    use ClientCode as C;
    let Some(command) = command_of(header) else {
        return match header.code() {
            code::GET_PARTITION_ROUTE => "send_messages or poll_messages",
            _ => "poll_messages",
        };
    };
    match command {
        C::GetStats | C::GetSnapshot | C::GetClient | C::GetClients => "read_servers",
        C::GetUser | C::GetUsers => "read_users",
        C::CreateUser
        | C::UpdateUser
        | C::DeleteUser
        | C::UpdatePermissions
        | C::ChangePassword
        | C::GetPersonalAccessTokens
        | C::DeletePersonalAccessToken => "manage_users",
        C::GetStreams => "read_streams",
        C::GetStream => "read_stream",
        C::CreateStream => "manage_streams",
        C::UpdateStream | C::DeleteStream | C::PurgeStream => "manage_stream",
        C::GetTopics => "read_topics",
        C::CreateTopic => "manage_topics",
        C::UpdateTopic
        | C::DeleteTopic
        | C::PurgeTopic
        | C::CreatePartitions
        | C::DeletePartitions
        | C::DeleteSegments => "manage_topic",
        C::GetTopic
        | C::GetConsumerGroup
        | C::GetConsumerGroups
        | C::CreateConsumerGroup
        | C::DeleteConsumerGroup
        | C::JoinConsumerGroup
        | C::LeaveConsumerGroup => "read_topic",
        C::SendMessages => "send_messages",
        _ => "poll_messages",
    }
}

/// Describes a request. If it concerns access tokens, `owner` is the user whose tokens they are.
pub(crate) fn describe(
    state: &MetadataState,
    header: &RequestHeader,
    body: &[u8],
    owner: u32,
) -> AuditEvent {
    let names = Names(state);
    let (action, topic) = match (command_of(header), header.code()) {
        (Some(ClientCode::SendMessages), _) => {
            let send = SendMessages::decode_metadata(body).ok();
            (
                "send_messages",
                send.map(|(send, _)| (send.stream, send.topic)),
            )
        }
        (Some(command), _) => {
            let action = format!("{command:?}");
            return match ClientRequest::decode(command, body) {
                Ok(request) => {
                    let new_name = names.new_name(&request);
                    let event = names.event(&action, request, owner);
                    match new_name {
                        Some((kind, name)) => event.with_new_name(kind, name),
                        None => event,
                    }
                }
                Err(_) => AuditEvent::new(&action, ""),
            };
        }
        // Any other write gets a generic action.
        _ if header.operation() != Operation::NonReplicated => ("update_resource", None),
        (None, code::GET_PARTITION_ROUTE) => (
            "get_partition_route",
            GetRoute::decode(body)
                .ok()
                .map(|route| (route.stream, route.topic)),
        ),
        (None, code::FETCH) => (
            "poll_messages",
            Fetch::decode(body)
                .ok()
                .map(|fetch| (fetch.stream, fetch.topic)),
        ),
        (None, _) => (
            "poll_messages",
            PollMessages::decode(body)
                .ok()
                .map(|poll| (poll.stream, poll.topic)),
        ),
    };
    let object = topic.map(|(stream, topic)| names.topic(stream, topic));
    AuditEvent::new(action, object.unwrap_or_default())
}

/// Joins the names of the flags that are set with commas.
macro_rules! granted {
    ($flags:expr; $($name:ident)+) => {{
        let names = [$($flags.$name.then_some(stringify!($name))),+];
        Vec::from_iter(names.into_iter().flatten()).join(",")
    }};
}

/// Looks up names in the metadata. An object that does not exist keeps the name or number that the
/// client gave.
#[derive(Clone, Copy)]
pub struct Names<'a>(pub &'a MetadataState);

impl Names<'_> {
    /// Returns `stream`, `stream/topic` or `stream/topic/group`.
    pub fn path(self, path: &[Identifier<'_>]) -> String {
        match *path {
            [] => String::new(),
            [stream] => self.stream(stream),
            [stream, topic] => self.topic(stream, topic),
            [stream, topic, group, ..] => {
                let found = self.0.streams().topic(&stream, &topic).ok();
                let found = found.and_then(|(_, topic)| topic.group(&group));
                let name = found.map_or_else(|| group.to_string(), |group| group.name.clone());
                format!("{}/{name}", self.topic(stream, topic))
            }
        }
    }

    fn stream(self, stream: Identifier<'_>) -> String {
        let found = self.0.streams().stream(&stream);
        found.map_or_else(|| stream.to_string(), |stream| stream.name.clone())
    }

    fn topic(self, stream: Identifier<'_>, topic: Identifier<'_>) -> String {
        match self.0.streams().topic(&stream, &topic) {
            Ok((stream, topic)) => format!("{}/{}", stream.name, topic.name),
            Err(_) => format!("{}/{topic}", self.stream(stream)),
        }
    }

    pub(crate) fn on_user(self, action: &str, user: Identifier<'_>) -> AuditEvent {
        match self.0.users().user(&user) {
            Some(user) => AuditEvent::new(action, &user.username),
            None => AuditEvent {
                is_unverified: true,
                ..AuditEvent::new(action, user.to_string())
            },
        }
    }

    fn on_token(self, action: &str, owner: u32, name: &str) -> AuditEvent {
        let mut event = self.on_user(action, Identifier::Numeric(owner));
        event.object = format!("{}/{name}", event.object);
        event.is_unverified |= self
            .0
            .users()
            .tokens_of(owner)
            .all(|(known, _)| known != name);
        event
    }

    /// Returns the kind of object that a request creates or renames, and its new name.
    fn new_name<'r>(self, request: &ClientRequest<'r>) -> Option<(&'static str, &'r str)> {
        use ClientRequest as R;
        let streams = self.0.streams();
        let (kind, name, present) = match request {
            R::CreateStream(new) => ("stream", new.name, None),
            R::CreateTopic(new) => ("topic", new.name, None),
            R::CreateConsumerGroup(new) => ("group", new.name, None),
            R::CreateUser(new) => ("user", new.username, None),
            R::UpdateStream(update) => {
                let stream = streams.stream(&update.stream)?;
                ("stream", update.name, Some(stream.name.as_str()))
            }
            R::UpdateTopic(update) => {
                let (_, topic) = streams.topic(&update.stream, &update.topic).ok()?;
                ("topic", update.name, Some(topic.name.as_str()))
            }
            R::UpdateUser(update) => {
                let user = self.0.users().user(&update.user)?;
                ("user", update.username?, Some(user.username.as_str()))
            }
            _ => return None,
        };
        (present != Some(name.as_str())).then_some((kind, name.as_str()))
    }

    fn event(self, action: &str, request: ClientRequest<'_>, owner: u32) -> AuditEvent {
        use ClientRequest as R;
        use Identifier::Named;
        let on = |path: &[Identifier<'_>]| AuditEvent::new(action, self.path(path));
        match request {
            R::CreateStream(new) => on(&[Named(new.name)]),
            R::UpdateStream(update) => {
                on(&[update.stream]).with_detail(format!("name={}", update.name))
            }
            R::GetStream(named)
            | R::GetTopics(named)
            | R::DeleteStream(named)
            | R::PurgeStream(named) => on(&[named.stream]),
            R::CreateTopic(new) => {
                let detail = format!("partitions={}{}", new.partitions, options(new.options));
                on(&[new.stream, Named(new.name)]).with_detail(detail)
            }
            R::UpdateTopic(update) => {
                let detail = format!("name={}{}", update.name, options(update.options));
                on(&[update.stream, update.topic]).with_detail(detail)
            }
            R::GetTopic(named)
            | R::DeleteTopic(named)
            | R::PurgeTopic(named)
            | R::GetConsumerGroups(named) => on(&[named.stream, named.topic]),
            R::CreatePartitions(named) | R::DeletePartitions(named) => {
                on(&[named.stream, named.topic]).with_detail(format!("count={}", named.count))
            }
            R::DeleteSegments(named) => {
                let detail = format!("partition={} count={}", named.partition, named.count);
                on(&[named.stream, named.topic]).with_detail(detail)
            }
            R::CreateConsumerGroup(new) => on(&[new.stream, new.topic, Named(new.name)]),
            R::GetConsumerGroup(named)
            | R::DeleteConsumerGroup(named)
            | R::JoinConsumerGroup(named)
            | R::LeaveConsumerGroup(named) => on(&[named.stream, named.topic, named.group]),
            R::PollMessages(poll) | R::GetPollRouting(poll) | R::PollMessagesOnPrimary(poll) => {
                on(&[poll.stream, poll.topic])
            }
            R::GetConsumerOffset(named) | R::GetConsumerOffsetRouting(named) => {
                on(&[named.stream, named.topic])
            }
            R::StoreConsumerOffset(named) => on(&[named.stream, named.topic]),
            R::DeleteConsumerOffset(named) => on(&[named.stream, named.topic]),
            R::CreateUser(new) => {
                let detail = format!("{} {}", status(new.status), self.rights(new.permissions));
                self.on_user(action, Named(new.username))
                    .with_detail(detail)
            }
            R::UpdateUser(update) => {
                let name = update.username.map(|name| format!("name={name}"));
                let parts = name.into_iter().chain(update.status.map(status));
                self.on_user(action, update.user)
                    .with_detail(Vec::from_iter(parts).join(" "))
            }
            R::UpdatePermissions(update) => self
                .on_user(action, update.user)
                .with_detail(self.rights(update.permissions)),
            R::ChangePassword(change) => self.on_user(action, change.user),
            R::GetUser(named) | R::DeleteUser(named) => self.on_user(action, named.user),
            R::CreatePersonalAccessToken(new) => {
                let detail = match new.expiry {
                    0 | u64::MAX => "expiry=never".to_owned(),
                    micros => format!("expiry={}s", micros / 1_000_000),
                };
                self.on_token(action, owner, new.name.as_str())
                    .with_detail(detail)
            }
            R::DeletePersonalAccessToken(named) => {
                self.on_token(action, owner, named.name.as_str())
            }
            _ => on(&[]),
        }
    }

    /// Lists the global permissions, and then those for each stream and topic.
    fn rights(self, permissions: OptionalPermissions<'_>) -> String {
        let all = permissions
            .0
            .map(|block| block.to_permissions())
            .unwrap_or_default();
        let global = granted!(all.global; manage_servers read_servers manage_users read_users
            manage_streams read_streams manage_topics read_topics poll_messages send_messages);
        let mut scopes = vec![format!("global={global}")];
        for (id, entry) in &all.streams {
            let stream = Identifier::Numeric(*id);
            let rights = granted!(entry.flags; manage_stream read_stream manage_topics read_topics
                poll_messages send_messages);
            scopes.push(format!("{}={rights}", self.stream(stream)));
            for (id, flags) in &entry.topics {
                let rights = granted!(flags; manage_topic read_topic poll_messages send_messages);
                let topic = self.topic(stream, Identifier::Numeric(*id));
                scopes.push(format!("{topic}={rights}"));
            }
        }
        scopes.retain(|scope| !scope.ends_with('='));
        format!("rights=[{}]", scopes.join(" "))
    }
}

fn status(byte: u8) -> String {
    match UserStatus::from_u8(byte) {
        Some(UserStatus::Inactive) => "status=inactive",
        _ => "status=active",
    }
    .to_owned()
}

/// Formats options as `key=value`, each with a space in front.
fn options(block: Options<'_>) -> String {
    let shown = |(key, value): (&str, TlvField<'_>)| {
        let number = value
            .as_u64()
            .or(value.as_u32().map(u64::from))
            .or(value.as_u8().map(u64::from));
        let text = value
            .as_str()
            .map(str::to_owned)
            .or(value.as_bool().map(|flag| flag.to_string()))
            .or(number.map(|number| number.to_string()));
        [" ", key, "=", &text.unwrap_or_default()].concat()
    };
    block.iter().map(shown).collect()
}
