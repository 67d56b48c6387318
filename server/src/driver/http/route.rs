//! The table of routes (chapter 08 section 4): the endpoint of each method and path, and the node
//! that serves it.

use percent_encoding::percent_decode_str;
use trillium_http::Method;

/// Who serves a request on a follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServedBy {
    /// The follower itself.
    Local,
    /// The metadata primary, except for reads that may be a little old.
    Primary,
    /// The follower, and if its partition is led elsewhere, that partition's primary.
    Partition,
}

/// What is asked. Named after the commands of the client protocol where there is one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub(crate) enum Endpoint {
    Page,
    Live,
    Serving,
    Primary,
    Ready,
    NodeMark,
    Nodes,
    Relay,
    Tunnel,
    Status,
    StatusGroups,
    StatusMembers,
    StatusTopics,
    StatusConsumers,
    Metrics,
    Ping,
    Stats,
    ClusterMetadata,
    Clients,
    Client,
    EvictClient,
    Drain,
    Undrain,
    Lead,
    ConfirmEmpty,
    Freeze,
    Thaw,
    Options,
    Snapshot,
    BackupMetadata,
    BackupSurvey,
    BackupBatches,
    BackupCompletion,
    Login,
    RefreshToken,
    Logout,
    Users,
    CreateUser,
    User,
    UpdateUser,
    DeleteUser,
    ChangePassword,
    UpdatePermissions,
    TokenLogin,
    Tokens,
    CreateToken,
    DeleteToken,
    UserTokens,
    CreateUserToken,
    DeleteUserToken,
    ResetPassword,
    EndAccess,
    UserSessions,
    Streams,
    CreateStream,
    Stream,
    UpdateStream,
    DeleteStream,
    PurgeStream,
    Topics,
    CreateTopic,
    Topic,
    UpdateTopic,
    DeleteTopic,
    PurgeTopic,
    CreatePartitions,
    DeletePartitions,
    DeleteSegments,
    Groups,
    CreateGroup,
    Group,
    DeleteGroup,
    Poll,
    DeferredPoll,
    MetadataChanges,
    Send,
    Ingest,
    IngestBatches,
    GetOffset,
    StoreOffset,
    DeleteOffset,
    SeekGroup,
    Fetch,
    Acknowledge,
    Extend,
    Leases,
}

impl Endpoint {
    /// Whether the endpoint is for programs without an SDK. It then takes Basic credentials, and
    /// has the statuses of [`super::statuses`].
    pub(crate) fn is_plain(self) -> bool {
        use Endpoint::{Acknowledge, Extend, Fetch, Ingest, IngestBatches, Leases};
        matches!(
            self,
            Ingest | IngestBatches | Fetch | Acknowledge | Extend | Leases
        )
    }

    /// Whether the endpoint describes the node itself, which operators need most when its metadata
    /// is old.
    pub(crate) fn is_diagnostic(self) -> bool {
        use Endpoint::{ClusterMetadata, Metrics, Snapshot, Stats, Status, StatusGroups};
        matches!(
            self,
            Status | StatusGroups | Metrics | Stats | ClusterMetadata | Snapshot
        ) || matches!(self, Self::StatusTopics | Self::StatusConsumers)
            || matches!(self, Self::Nodes | Self::Relay)
    }
}

/// A row of the table. A segment `*` of the path is a parameter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Route {
    /// Method.
    pub(crate) method: Method,
    /// The pattern.
    pub(crate) path: &'static str,
    /// The endpoint.
    pub(crate) endpoint: Endpoint,
    /// Who serves it.
    pub(crate) served_by: ServedBy,
    /// No bearer token is needed.
    pub(crate) is_public: bool,
}

impl Route {
    /// Whether the core refuses it under a freeze.
    pub(crate) fn is_for_applications(self) -> bool {
        use Endpoint::{DeferredPoll, EvictClient, Freeze, GetOffset, Lead, Logout, Poll, Thaw};
        match self.endpoint {
            Poll | DeferredPoll | GetOffset | Endpoint::Fetch | Endpoint::Leases => true,
            Freeze | Thaw | Lead | EvictClient | Logout => false,
            _ => self.served_by != ServedBy::Local && self.method != Method::Get,
        }
    }
}

const fn route(
    method: Method,
    path: &'static str,
    endpoint: Endpoint,
    served_by: ServedBy,
) -> Route {
    Route {
        method,
        path,
        endpoint,
        served_by,
        is_public: false,
    }
}

const fn public(method: Method, path: &'static str, endpoint: Endpoint) -> Route {
    Route {
        is_public: true,
        ..route(method, path, endpoint, ServedBy::Local)
    }
}

use Endpoint as E;
use Method::{Delete, Get, Post, Put};
use ServedBy::{Local, Partition, Primary};

const TOPICS: &str = "/streams/*/topics";
const TOPIC: &str = "/streams/*/topics/*";
const PARTITIONS: &str = "/streams/*/topics/*/partitions";
const GROUPS: &str = "/streams/*/topics/*/consumer-groups";
const GROUP: &str = "/streams/*/topics/*/consumer-groups/*";
const GROUP_OFFSETS: &str = "/streams/*/topics/*/consumer-groups/*/offsets";
const FETCH: &str = "/streams/*/topics/*/consumer-groups/*/fetch";
const ACK: &str = "/streams/*/topics/*/consumer-groups/*/ack";
const EXTEND: &str = "/streams/*/topics/*/consumer-groups/*/extend";
const LEASES: &str = "/streams/*/topics/*/consumer-groups/*/leases";
const MESSAGES: &str = "/streams/*/topics/*/messages";
const DEFERRED: &str = "/streams/*/topics/*/messages/deferred";
const INGEST: &str = "/streams/*/topics/*/ingest";
const INGEST_BATCHES: &str = "/streams/*/topics/*/ingest/batches";
const OFFSETS: &str = "/streams/*/topics/*/consumer-offsets";

/// All routes; the first that fits counts.
const ROUTES: &[Route] = &[
    public(Get, "/", E::Page),
    public(Get, "/page/*", E::Page),
    public(Get, "/health", E::Live),
    public(Get, "/health/live", E::Live),
    public(Get, "/health/serving", E::Serving),
    public(Get, "/health/primary", E::Primary),
    public(Get, "/health/ready", E::Ready),
    public(Get, "/health/node", E::NodeMark),
    public(Get, "/ping", E::Ping),
    route(Get, "/status", E::Status, Local),
    route(Get, "/status/groups", E::StatusGroups, Local),
    route(Get, "/status/members", E::StatusMembers, Local),
    route(Get, "/status/topics", E::StatusTopics, Local),
    route(Get, "/status/consumers", E::StatusConsumers, Local),
    route(Get, "/stats", E::Stats, Local),
    route(Get, "/cluster/metadata", E::ClusterMetadata, Local),
    route(Get, "/cluster/nodes", E::Nodes, Local),
    route(Get, "/cluster/nodes/*/http", E::Relay, Local),
    route(Post, "/cluster/nodes/*/http", E::Relay, Local),
    route(Get, "/cluster/nodes/*/tcp", E::Tunnel, Local),
    route(Put, "/cluster/primary/*", E::Lead, Primary),
    route(Put, "/cluster/freeze", E::Freeze, Primary),
    route(Delete, "/cluster/freeze", E::Thaw, Primary),
    route(Put, "/drain", E::Drain, Local),
    route(Delete, "/drain", E::Undrain, Local),
    route(Put, "/refill/*/*/*/empty", E::ConfirmEmpty, Local),
    route(Get, "/clients", E::Clients, Local),
    route(Get, "/clients/*", E::Client, Local),
    route(Delete, "/clients/*", E::EvictClient, Local),
    route(Get, "/options/*", E::Options, Local),
    route(Post, "/snapshot", E::Snapshot, Local),
    route(Get, "/backup/metadata", E::BackupMetadata, Local),
    route(Post, "/backup/survey", E::BackupSurvey, Local),
    route(Post, "/backup/batches", E::BackupBatches, Local),
    route(Post, "/backup/completion", E::BackupCompletion, Local),
    public(Post, "/users/login", E::Login),
    public(Post, "/users/refresh-token", E::RefreshToken),
    route(Delete, "/users/logout", E::Logout, Primary),
    route(Get, "/users", E::Users, Primary),
    route(Post, "/users", E::CreateUser, Primary),
    route(Get, "/users/*", E::User, Primary),
    route(Put, "/users/*", E::UpdateUser, Primary),
    route(Delete, "/users/*", E::DeleteUser, Primary),
    route(Put, "/users/*/password", E::ChangePassword, Primary),
    route(Put, "/users/*/permissions", E::UpdatePermissions, Primary),
    route(Put, "/users/*/password-reset", E::ResetPassword, Primary),
    route(Put, "/users/*/end-access", E::EndAccess, Primary),
    route(Get, "/users/*/sessions", E::UserSessions, Primary),
    route(
        Get,
        "/users/*/personal-access-tokens",
        E::UserTokens,
        Primary,
    ),
    route(
        Delete,
        "/users/*/personal-access-tokens/*",
        E::DeleteUserToken,
        Primary,
    ),
    route(
        Post,
        "/users/*/personal-access-tokens",
        E::CreateUserToken,
        Primary,
    ),
    public(Post, "/personal-access-tokens/login", E::TokenLogin),
    route(Get, "/personal-access-tokens", E::Tokens, Primary),
    route(Post, "/personal-access-tokens", E::CreateToken, Primary),
    route(Delete, "/personal-access-tokens/*", E::DeleteToken, Primary),
    route(Get, "/streams", E::Streams, Primary),
    route(Post, "/streams", E::CreateStream, Primary),
    route(Get, "/streams/*", E::Stream, Primary),
    route(Put, "/streams/*", E::UpdateStream, Primary),
    route(Delete, "/streams/*", E::DeleteStream, Primary),
    route(Delete, "/streams/*/purge", E::PurgeStream, Primary),
    route(Get, TOPICS, E::Topics, Primary),
    route(Post, TOPICS, E::CreateTopic, Primary),
    route(Get, TOPIC, E::Topic, Primary),
    route(Put, TOPIC, E::UpdateTopic, Primary),
    route(Delete, TOPIC, E::DeleteTopic, Primary),
    route(Delete, "/streams/*/topics/*/purge", E::PurgeTopic, Primary),
    route(Post, PARTITIONS, E::CreatePartitions, Primary),
    route(Delete, PARTITIONS, E::DeletePartitions, Primary),
    route(
        Delete,
        "/streams/*/topics/*/partitions/*",
        E::DeleteSegments,
        Primary,
    ),
    route(Get, GROUPS, E::Groups, Primary),
    route(Post, GROUPS, E::CreateGroup, Primary),
    route(Get, GROUP, E::Group, Primary),
    route(Delete, GROUP, E::DeleteGroup, Primary),
    route(Put, GROUP_OFFSETS, E::SeekGroup, Partition),
    route(Post, FETCH, E::Fetch, Local),
    route(Post, ACK, E::Acknowledge, Partition),
    route(Post, EXTEND, E::Extend, Partition),
    route(Get, LEASES, E::Leases, Local),
    route(Get, MESSAGES, E::Poll, Local),
    route(Get, DEFERRED, E::DeferredPoll, Local),
    route(Post, DEFERRED, E::DeferredPoll, Partition),
    route(Get, "/metadata/changes", E::MetadataChanges, Local),
    route(Post, MESSAGES, E::Send, Partition),
    route(Post, INGEST, E::Ingest, Partition),
    route(Post, INGEST_BATCHES, E::IngestBatches, Partition),
    route(Get, OFFSETS, E::GetOffset, Local),
    route(Put, OFFSETS, E::StoreOffset, Partition),
    route(
        Delete,
        "/streams/*/topics/*/consumer-offsets/*",
        E::DeleteOffset,
        Partition,
    ),
];

/// The result of looking up a route.
#[derive(Debug)]
pub(crate) enum Found {
    /// The route, with its path parameters.
    Route(Route, Vec<String>),
    /// The path exists, but only for these other methods.
    OtherMethods(String),
    /// A parameter is no text.
    BadParameter,
    /// No route has this path.
    Nothing,
}

/// Looks a request up. `metrics` is the path of the metrics, when they are served.
pub(crate) fn find(method: Method, path: &str, metrics: Option<&str>) -> Found {
    let scrape = metrics.filter(|endpoint| *endpoint == path);
    let scrape = scrape.map(|_| route(Get, "", E::Metrics, Local));
    if let Some(scrape) = scrape
        && method == Get
    {
        return Found::Route(scrape, Vec::new());
    }
    let mut allowed: Vec<&str> = scrape.iter().map(|route| route.method.as_str()).collect();
    for route in ROUTES {
        let Some(raw) = parameters(route.path, path) else {
            continue;
        };
        if route.method != method {
            let name = route.method.as_str();
            if !allowed.contains(&name) {
                allowed.push(name);
            }
            continue;
        }
        let decoded: Result<Vec<String>, _> = raw
            .into_iter()
            .map(|text| {
                let text = percent_decode_str(text).decode_utf8();
                text.map(std::borrow::Cow::into_owned)
            })
            .collect();
        return match decoded {
            Ok(parameters) => Found::Route(*route, parameters),
            Err(_) => Found::BadParameter,
        };
    }
    if allowed.is_empty() {
        Found::Nothing
    } else {
        Found::OtherMethods(allowed.join(","))
    }
}

/// The parameters, when the path fits.
fn parameters<'a>(pattern: &str, path: &'a str) -> Option<Vec<&'a str>> {
    let mut found = Vec::new();
    let mut segments = path.split('/');
    for wanted in pattern.split('/') {
        let segment = segments.next()?;
        match wanted {
            "*" if !segment.is_empty() => found.push(segment),
            _ if wanted == segment => {}
            _ => return None,
        }
    }
    segments.next().is_none().then_some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(method: Method, path: &str) -> Option<(Endpoint, Vec<String>)> {
        match find(method, path, Some("/metrics")) {
            Found::Route(route, parameters) => Some((route.endpoint, parameters)),
            _ => None,
        }
    }

    #[test]
    fn paths_lead_where_the_table_says() {
        let found = endpoint(Get, "/streams/a%20b/topics/7/messages").unwrap();
        assert_eq!(found, (E::Poll, vec!["a b".to_owned(), "7".to_owned()]));
        // The fixed word wins over the parameter.
        assert_eq!(endpoint(Delete, "/users/logout").unwrap().0, E::Logout);
        assert_eq!(endpoint(Delete, "/users/logouts").unwrap().0, E::DeleteUser);
        assert_eq!(endpoint(Get, "/metrics").unwrap().0, E::Metrics);
        assert_eq!(endpoint(Get, "/streams/").map(|found| found.0), None);
        assert_eq!(endpoint(Get, "/streams//topics").map(|found| found.0), None);
        assert_eq!(endpoint(Get, "/nowhere").map(|found| found.0), None);
    }

    #[test]
    fn the_openapi_file_has_every_route_for_plain_clients() {
        let file = include_str!("../../../../docs/reference/openapi.json");
        let file: serde_json::Value = serde_json::from_str(file).unwrap();
        let paths = file["paths"].as_object().unwrap();
        // Only nodes forward batches.
        let is_public = |it: &&Route| it.endpoint.is_plain() && it.endpoint != E::IngestBatches;
        for route in ROUTES.iter().filter(is_public) {
            let method = route.method.as_str().to_lowercase();
            let is_described = |(path, methods): (&String, &serde_json::Value)| {
                parameters(route.path, path).is_some() && methods[&method].is_object()
            };
            assert!(paths.iter().any(is_described), "{}", route.path);
        }
    }

    #[test]
    fn a_wrong_method_names_the_right_ones() {
        let Found::OtherMethods(allowed) = find(Put, "/streams", None) else {
            panic!("the path is known");
        };
        assert_eq!(allowed, "GET,POST");
        assert!(matches!(
            find(Method::Patch, "/ping", None),
            Found::OtherMethods(allowed) if allowed == "GET"
        ));
        assert!(matches!(find(Get, "/metrics", None), Found::Nothing));
    }

    #[test]
    fn a_parameter_that_is_no_text_is_noticed() {
        assert!(matches!(
            find(Get, "/streams/%ff", None),
            Found::BadParameter
        ));
    }
}
