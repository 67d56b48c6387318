//! An HTTP client that sends one request and reads one answer: no redirections, no retries, and
//! bytes as they are.

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value;

const ANSWER_LIMIT: Duration = Duration::from_secs(45);

/// An answer.
#[derive(Debug, Clone)]
pub(crate) struct WebAnswer {
    pub(crate) status: u16,
    /// Names in lower case.
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl WebAnswer {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.headers.iter();
        headers
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.as_str())
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{error}: {} {}", self.status, self.text()))
    }

    /// The HTTP token that a login has returned.
    pub(crate) fn token(&self) -> Option<String> {
        let token = self.json()["access_token"]["token"].take();
        token.as_str().map(str::to_owned)
    }

    /// `id` of an error's body.
    pub(crate) fn error_id(&self) -> Option<u64> {
        let value: Value = serde_json::from_slice(&self.body).ok()?;
        value.get("id")?.as_u64()
    }
}

/// A request.
#[derive(Debug, Clone, Default)]
pub(crate) struct WebRequest<'a> {
    pub(crate) method: &'a str,
    pub(crate) target: &'a str,
    pub(crate) bearer: Option<&'a str>,
    pub(crate) content_type: Option<&'a str>,
    pub(crate) body: Option<&'a [u8]>,
    /// Lines of the head, each with its end.
    pub(crate) more: &'a str,
}

impl<'a> WebRequest<'a> {
    pub(crate) fn new(method: &'a str, target: &'a str, bearer: Option<&'a str>) -> Self {
        Self {
            method,
            target,
            bearer,
            ..Self::default()
        }
    }

    pub(crate) fn with_json(self, body: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self {
            content_type: Some("application/json"),
            body: Some(body.as_ref()),
            ..self
        }
    }
}

/// Sends a request such as `DELETE /streams/s`. It has no body if `body` is null.
pub(crate) fn call(
    address: SocketAddr,
    bearer: Option<&str>,
    line: &str,
    body: &Value,
) -> Result<WebAnswer, String> {
    let (method, target) = line.split_once(' ').expect("method and target");
    let text = body.to_string();
    let mut request = WebRequest::new(method, target, bearer).with_json(&text);
    request.body = request.body.filter(|_| !body.is_null());
    send(address, &request)
}

/// Sends a request on a connection of its own.
///
/// # Errors
/// What the socket said, or what is wrong with the answer.
pub(crate) fn send(address: SocketAddr, request: &WebRequest<'_>) -> Result<WebAnswer, String> {
    raw(address, &bytes(address, request))
}

pub(super) fn bytes(address: SocketAddr, request: &WebRequest<'_>) -> Vec<u8> {
    let mut head = format!(
        "{} {} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n{}",
        request.method, request.target, request.more
    );
    if let Some(token) = request.bearer {
        let _ = write!(head, "authorization: Bearer {token}\r\n");
    }
    if let Some(content_type) = request.content_type {
        let _ = write!(head, "content-type: {content_type}\r\n");
    }
    if let Some(body) = request.body {
        let _ = write!(head, "content-length: {}\r\n", body.len());
    }
    head.push_str("\r\n");
    let mut bytes = head.into_bytes();
    bytes.extend_from_slice(request.body.unwrap_or_default());
    bytes
}

/// Sends these very bytes and reads an answer.
///
/// # Errors
/// As [`send`].
pub(crate) fn raw(address: SocketAddr, bytes: &[u8]) -> Result<WebAnswer, String> {
    let told = |error: std::io::Error| error.to_string();
    let mut socket = TcpStream::connect_timeout(&address, Duration::from_secs(2)).map_err(told)?;
    socket.set_read_timeout(Some(ANSWER_LIMIT)).map_err(told)?;
    // A server that refuses a body may answer before it is sent.
    let sent = socket.write_all(bytes);
    let mut answer = Vec::new();
    let read = socket.read_to_end(&mut answer);
    parse(&answer).ok_or_else(|| {
        let text = String::from_utf8_lossy(&answer).into_owned();
        format!("no answer: {text:?} (sent {sent:?}, read {read:?})")
    })
}

/// Reads an answer; `None` where there is none.
pub(crate) fn parse(bytes: &[u8]) -> Option<WebAnswer> {
    let end = bytes.windows(4).position(|four| four == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&bytes[..end]).ok()?;
    let mut lines = head.split("\r\n");
    let status = lines.next()?.split(' ').nth(1)?.parse().ok()?;
    let headers: Vec<(String, String)> = lines
        .filter_map(|line| line.split_once(':'))
        .map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()))
        .collect();
    let body = bytes[end + 4..].to_vec();
    Some(WebAnswer {
        status,
        headers,
        body,
    })
}
