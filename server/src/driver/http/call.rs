//! A request as handlers see it. Parses its path parameters, query and body, and builds the error
//! responses for invalid ones (chapter 08 section 1).

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::OnceLock;

use biplane_metadata_plane::Freshness;
use biplane_wire::request::{ConsumerGroupRequest, StreamRequest, TopicRequest};
use biplane_wire::{ErrorCode, Identifier, Name, OptionalPartition};
use parking_lot::Mutex;
use serde::de::{DeserializeOwned, IgnoredAny};
use trillium_http::Method;

use super::answer::Answer;
use super::mismatch;
use crate::core::{Account, Bearer, Issued};
use crate::driver::limits::ReplyMemory;
use crate::driver::queries::question::Requester;

/// A request without its body.
#[derive(Debug, Clone)]
pub(crate) struct Head {
    /// Method. HEAD counts as GET: the library leaves out the body of the answer.
    pub(crate) method: Method,
    /// Path as sent.
    pub(crate) path: String,
    /// Query as sent.
    pub(crate) query: String,
    /// `Authorization`, when it is text.
    pub(crate) authorization: Option<String>,
    /// `Content-Type`, when it is text.
    pub(crate) content_type: Option<String>,
    /// The codings of `Content-Encoding` that change the body, in lower case.
    pub(crate) content_encoding: Option<String>,
    /// The value of the header that the query's `key_header` names.
    pub(crate) key: Option<Vec<u8>>,
    /// `Content-Length`.
    pub(crate) content_length: Option<u64>,
    /// `Origin`.
    pub(crate) origin: Option<String>,
    /// `traceparent`: the caller's span, or ours once the request is traced.
    pub(crate) traceparent: Option<String>,
    /// The identity of the cluster that it is meant for.
    pub(crate) cluster: Option<String>,
    /// Whether another node has forwarded the request.
    pub(crate) forwarded: bool,
    /// Whether the request is a CORS preflight.
    pub(crate) preflight: bool,
    /// Whether the preflight asks for access to a private network.
    pub(crate) private_network: bool,
    /// The caller.
    pub(crate) peer: SocketAddr,
    /// The caller's address, or the client's address that a forwarding node has signed.
    pub(crate) client: SocketAddr,
}

/// The authenticated sender of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Caller {
    /// The user.
    pub(crate) account: Account,
    /// Whether this node's metadata had everything that was acknowledged before the request.
    pub(crate) freshness: Freshness,
    /// The token is from a login that no current metadata has confirmed.
    pub(crate) is_provisional: bool,
    /// The key under which the credential's session is stored.
    pub(crate) key: String,
    /// When the credential ends, seconds.
    pub(crate) expires: Option<u64>,
    /// What the core needs for the caller's requests.
    pub(crate) bearer: Bearer,
    /// The claims, if it is a token that a node has issued.
    pub(crate) issued: Option<Issued>,
}

impl Caller {
    pub(super) fn at(&self, head: &Head) -> Requester {
        Requester {
            account: self.account,
            token: self.bearer.token,
            address: head.client,
        }
    }
}

/// A request.
#[derive(Debug)]
pub(crate) struct Call {
    /// All but the body.
    pub(crate) head: Head,
    /// Path parameters in order, percent-decoded.
    pub(crate) parameters: Vec<String>,
    /// The body.
    pub(crate) body: Vec<u8>,
    /// The memory of the reply from which the answer is made, and then of the answer.
    pub(crate) reply_memory: Mutex<Option<ReplyMemory>>,
    /// The partition that it names, once its handler has read that.
    pub(crate) partition: OnceLock<u32>,
}

impl Head {
    /// The value of a query key, form-decoded; the last one counts.
    pub(crate) fn query_value(&self, key: &str) -> Option<Cow<'_, str>> {
        form_urlencoded::parse(self.query.as_bytes())
            .filter(|(name, _)| name == key)
            .map(|(_, value)| value)
            .last()
    }

    /// A query value that is read by `read`, or absent.
    ///
    /// # Errors
    /// 400 for a value that does not parse.
    pub(crate) fn query_with<T>(
        &self,
        key: &str,
        read: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, Answer> {
        let Some(value) = self.query_value(key) else {
            return Ok(None);
        };
        match read(&value) {
            Some(value) => Ok(Some(value)),
            None => Err(Answer::text(
                400,
                &format!("Failed to deserialize query string: {key} is not valid"),
            )),
        }
    }

    /// A query value of a type that parses from text.
    ///
    /// # Errors
    /// 400 for a value that does not parse.
    pub(crate) fn query_parsed<T: std::str::FromStr>(
        &self,
        key: &str,
    ) -> Result<Option<T>, Answer> {
        self.query_with(key, |text| text.parse().ok())
    }

    /// Returns the creation time of the only incarnation that the request may change.
    pub(crate) fn created_at(&self) -> Result<Option<u64>, Answer> {
        self.query_with("created_at", |text| {
            text.parse().ok().filter(|time| *time > 0)
        })
    }

    /// Whether a linearizable read is asked for.
    ///
    /// # Errors
    /// 400 for any other consistency.
    pub(crate) fn is_linearizable(&self) -> Result<bool, Answer> {
        let wanted = self.query_with("consistency", |text| match text {
            "serializable" => Some(false),
            "linearizable" => Some(true),
            _ => None,
        })?;
        Ok(wanted.unwrap_or(false))
    }
}

/// Parses an identifier in a path or a query. A number is an id, and anything else is a name.
pub(crate) fn identifier(text: &str) -> Result<Identifier<'_>, Answer> {
    if let Ok(number) = text.parse() {
        return Ok(Identifier::Numeric(number));
    }
    let name = Name::new(text).map_err(|_| Answer::error(ErrorCode::InvalidIdentifier));
    name.map(Identifier::Named)
}

impl Call {
    /// Records the partition that the request names, and returns it for the client protocol.
    pub(crate) fn record_partition(&self, partition: u32) -> OptionalPartition {
        let _ = self.partition.set(partition);
        OptionalPartition(Some(partition))
    }

    /// Counts `held` against the budget until the request ends, in place of what counted before.
    /// The core admits polls meanwhile, and would give away memory that is uncounted for a moment.
    pub(crate) fn keep(&self, reply_memory: Option<ReplyMemory>) {
        *self.reply_memory.lock() = reply_memory;
    }

    /// The path parameter at `index`.
    pub(crate) fn parameter(&self, index: usize) -> &str {
        self.parameters.get(index).map_or("", String::as_str)
    }

    /// The path parameter at `index` as a name or a number.
    ///
    /// # Errors
    /// 400, error 6.
    pub(crate) fn identifier(&self, index: usize) -> Result<Identifier<'_>, Answer> {
        identifier(self.parameter(index))
    }

    /// The stream with which the path begins.
    pub(crate) fn stream(&self) -> Result<StreamRequest<'_>, Answer> {
        self.identifier(0).map(|stream| StreamRequest { stream })
    }

    /// The consumer group that the path names.
    pub(crate) fn group(&self) -> Result<ConsumerGroupRequest<'_>, Answer> {
        let (TopicRequest { stream, topic }, group) = (self.topic()?, self.identifier(2)?);
        Ok(ConsumerGroupRequest {
            stream,
            topic,
            group,
        })
    }

    /// The stream and the topic with which the path begins.
    pub(crate) fn topic(&self) -> Result<TopicRequest<'_>, Answer> {
        let (stream, topic) = (self.identifier(0)?, self.identifier(1)?);
        Ok(TopicRequest { stream, topic })
    }

    /// The path parameter at `index` as a number.
    ///
    /// # Errors
    /// 400 as plain text.
    pub(crate) fn number(&self, index: usize) -> Result<u32, Answer> {
        let text = self.parameter(index);
        text.parse()
            .map_err(|_| Answer::text(400, "Invalid URL: a path segment is not a number"))
    }

    /// The body as JSON.
    ///
    /// # Errors
    /// 415 for another content type, 400 for what is no JSON, 422 for the wrong shape.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Answer> {
        if !is_json(self.head.content_type.as_deref()) {
            let text = "Expected request with `Content-Type: application/json`";
            return Err(Answer::text(415, text));
        }
        serde_json::from_slice(&self.body).map_err(|error| {
            let status = match error.classify() {
                serde_json::error::Category::Data => 422,
                _ => 400,
            };
            // Serde's error category does not choose the status: a number in place of an enum's
            // word is bad syntax to serde.
            let (what, error) = match serde_json::from_slice::<IgnoredAny>(&self.body) {
                Err(error) => (
                    format!("is not JSON: {}", mismatch::complaint(&error)),
                    error,
                ),
                Ok(_) => {
                    let why = mismatch::describe::<T>(&self.body);
                    let why = why.unwrap_or_else(|| "it has another form".to_owned());
                    (
                        format!("does not match the schema of this request: {why}"),
                        error,
                    )
                }
            };
            let (line, column) = (error.line(), error.column());
            Answer::text(
                status,
                &format!("The body {what} (line {line}, column {column})"),
            )
        })
    }
}

fn is_json(content_type: Option<&str>) -> bool {
    let Some(essence) = content_type.and_then(|text| text.split(';').next()) else {
        return false;
    };
    let essence = essence.trim().to_ascii_lowercase();
    essence == "application/json"
        || (essence.starts_with("application/") && essence.ends_with("+json"))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn head(method: Method, path: &str, query: &str) -> Head {
        Head {
            method,
            path: path.to_owned(),
            query: query.to_owned(),
            authorization: None,
            content_type: None,
            content_encoding: None,
            key: None,
            content_length: None,
            origin: None,
            traceparent: None,
            cluster: None,
            forwarded: false,
            preflight: false,
            private_network: false,
            peer: ([127, 0, 0, 1], 1).into(),
            client: ([127, 0, 0, 1], 1).into(),
        }
    }

    #[test]
    fn query_values_are_decoded_and_the_last_one_counts() {
        let head = head(Method::Get, "/", "a=1&b=x%20y+z&a=2&flag=yes");
        assert_eq!(head.query_parsed::<u32>("a"), Ok(Some(2)));
        assert_eq!(head.query_value("b").as_deref(), Some("x y z"));
        assert_eq!(head.query_parsed::<u32>("c"), Ok(None));
        assert_eq!(head.query_parsed::<bool>("flag").unwrap_err().status, 400);
    }

    #[test]
    fn a_consistency_that_does_not_exist_is_refused() {
        let ask = |query: &str| head(Method::Get, "/", query).is_linearizable();
        assert_eq!(ask(""), Ok(false));
        assert_eq!(ask("consistency=serializable"), Ok(false));
        assert_eq!(ask("consistency=linearizable"), Ok(true));
        assert_eq!(ask("consistency=strong").unwrap_err().status, 400);
    }

    #[test]
    fn numbers_are_numbers_and_all_else_is_a_name() {
        assert_eq!(identifier("7"), Ok(Identifier::Numeric(7)));
        let large = "4294967296";
        let name = Name::new(large).unwrap();
        assert_eq!(identifier(large), Ok(Identifier::Named(name)));
        assert!(identifier("").is_err());
        assert!(identifier(&"x".repeat(256)).is_err());
    }

    #[test]
    fn bodies_are_told_apart_by_what_is_wrong_with_them() {
        #[derive(Debug, serde::Deserialize)]
        struct Body {
            #[allow(dead_code)] // Only whether it is there matters.
            name: String,
        }
        let read = |content_type: Option<&str>, body: &str| {
            let call = Call {
                head: Head {
                    content_type: content_type.map(str::to_owned),
                    ..head(Method::Post, "/", "")
                },
                parameters: Vec::new(),
                body: body.as_bytes().to_vec(),
                reply_memory: Mutex::default(),
                partition: OnceLock::new(),
            };
            call.json::<Body>().map_err(|answer| answer.status)
        };
        let json = Some("application/json; charset=utf-8");
        assert!(read(json, r#"{"name":"x","more":1}"#).is_ok());
        assert_eq!(read(None, r#"{"name":"x"}"#).unwrap_err(), 415);
        assert_eq!(
            read(Some("text/plain"), r#"{"name":"x"}"#).unwrap_err(),
            415
        );
        assert_eq!(read(json, r#"{"name":"#).unwrap_err(), 400);
        assert_eq!(read(json, r#"{"name":1}"#).unwrap_err(), 422);
        assert_eq!(read(json, "").unwrap_err(), 400);
    }
}
