//! The HTTP client for requests to other nodes. Each connection carries one request, and a failure
//! says whether anything was sent (chapter 08 section 6.2).
//!
//! It speaks to nodes of the same roster only and so needs no redirects, connection pools or name
//! lookups. `httparse` reads the answer's head.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::Either;
use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use futures_rustls::TlsConnector;
use futures_rustls::pki_types::ServerName;
use futures_rustls::rustls::{CertificateError, ClientConfig};

use super::answer::Answer;
use crate::core::cluster_identity;
use crate::driver::net::tls::{self, HttpTlsFiles, TlsError, TlsRefusal};
use crate::driver::os::runtime::{self, TcpStream};
use crate::driver::threads::bulk;

/// How long an answer may take.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(35);
/// How long a connection may take to be established.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);
/// Largest answer, its head included. The largest message must fit in base64, since a forwarded
/// poll with auto-commit has already moved the offset past it.
const ANSWER_MAX: usize = 96 << 20;
/// Largest answer to a ping.
const PING_ANSWER_MAX: usize = 16 << 10;
/// Headers of an answer that are parsed.
const HEADERS_MAX: usize = 64;
/// Headers of an answer that are forwarded.
const RELAYED: [&str; 3] = ["retry-after", "iggy-view", "iggy-durability"];
/// The header that names the first client of a forwarded request.
pub(super) const SIGNED_CLIENT: &str = "biplane-client";

/// A request to forward.
pub(crate) struct PeerRequest<'a> {
    /// Method.
    pub(crate) method: &'static str,
    /// Path with its query.
    pub(crate) target: &'a str,
    /// `Authorization`.
    pub(crate) authorization: Option<&'a str>,
    /// `Content-Type`.
    pub(crate) content_type: Option<&'a str>,
    /// `traceparent`.
    pub(crate) traceparent: Option<&'a str>,
    /// The identity of the cluster that it is meant for.
    pub(crate) cluster: Option<&'a str>,
    /// Body.
    pub(crate) body: &'a [u8],
    /// It is a client's request that this node forwards.
    pub(crate) forwarded: bool,
    /// That client's address, with this node's signature.
    pub(crate) signed_client: Option<String>,
}

impl<'a> PeerRequest<'a> {
    /// A GET of a tool, without headers.
    pub(crate) fn get(target: &'a str) -> Self {
        Self {
            method: "GET",
            target,
            authorization: None,
            content_type: None,
            traceparent: None,
            cluster: None,
            body: &[],
            forwarded: false,
            signed_client: None,
        }
    }
}

/// The outcome of a request to another node.
#[derive(Debug)]
pub(crate) enum PeerOutcome {
    /// The other node's answer, with the headers that are forwarded.
    Answered(Answer),
    /// Nothing was sent.
    NotConnected,
    /// Nothing was sent: a listener accepted the connection, and then failed the TLS handshake or
    /// the ping. It may speak another protocol.
    Rejected,
    /// Nothing was sent, because the other node's certificate is refused.
    Untrusted(CertificateError),
    /// It was sent, or a part of it, and the outcome is not known.
    Broken,
    /// It was sent, and there was no answer in time.
    Late,
}

/// What a connection begins with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Opening {
    Request,
    /// A ping with this time limit. A TCP balancer accepts a connection even for a dead node, and
    /// only an answer on that connection shows that the request will reach a live one.
    Ping(Duration),
}

/// The HTTP client for other nodes.
pub(crate) struct Peers {
    tls: Option<TlsConnector>,
    /// Largest answer, its head included.
    pub(crate) answer_max: usize,
}

impl Peers {
    /// For a node that forwards requests.
    pub(crate) fn new(tls: Option<&HttpTlsFiles>) -> Self {
        Self {
            tls: tls.map(|files| TlsConnector::from(Arc::clone(&files.client))),
            answer_max: ANSWER_MAX,
        }
    }

    /// For a tool that trusts the certificates of this file; without a file it speaks plain HTTP.
    ///
    /// # Errors
    /// [`TlsError`] when the file cannot be used.
    pub(crate) fn trusting(certificate: Option<&Path>) -> Result<Self, TlsError> {
        let tls = certificate.map(tls::pinned_to).transpose()?;
        Ok(Self::over(tls.map(Arc::new)))
    }

    /// For a tool with these TLS settings; without them it speaks plain HTTP.
    pub(crate) fn over(tls: Option<Arc<ClientConfig>>) -> Self {
        Self {
            tls: tls.map(TlsConnector::from),
            answer_max: ANSWER_MAX,
        }
    }

    /// What `Host` and the TLS handshake call a listener.
    pub(crate) fn names(
        &self,
        address: SocketAddr,
        name: Option<&str>,
    ) -> (String, ServerName<'static>) {
        let usual_port = if self.tls.is_some() { 443 } else { 80 };
        let host = match name {
            None => address.to_string(),
            Some(name) if address.port() == usual_port => name.to_owned(),
            Some(name) => format!("{name}:{}", address.port()),
        };
        let server_name = name.and_then(|name| name.to_owned().try_into().ok());
        (host, server_name.unwrap_or(address.ip().into()))
    }

    /// Sends a request to the listener at `address`.
    pub(crate) async fn send(&self, address: SocketAddr, request: &PeerRequest<'_>) -> PeerOutcome {
        self.send_by_name(address, None, Opening::Request, request)
            .await
    }

    /// The same with the name by which a proxy chooses its certificate and its backend.
    pub(crate) async fn send_by_name(
        &self,
        address: SocketAddr,
        name: Option<&str>,
        mut opening: Opening,
        request: &PeerRequest<'_>,
    ) -> PeerOutcome {
        let (host, server_name) = self.names(address, name);
        loop {
            let mut stream = match self.connect(address, server_name.clone()).await {
                Ok(stream) => stream,
                Err(ConnectError::Silent) => return PeerOutcome::NotConnected,
                Err(ConnectError::Handshake) => return PeerOutcome::Rejected,
                Err(ConnectError::Untrusted(reason)) => return PeerOutcome::Untrusted(reason),
            };
            if let Opening::Ping(limit) = std::mem::replace(&mut opening, Opening::Request) {
                match runtime::timeout(limit, ping(&mut stream, &host)).await {
                    Some(Some(Pinged::Open)) => {}
                    Some(Some(Pinged::Spent)) => continue,
                    Some(None) => return PeerOutcome::Rejected,
                    None => return PeerOutcome::NotConnected,
                }
            }
            return exchange(stream, &host, request, self.answer_max).await;
        }
    }

    async fn connect(
        &self,
        address: SocketAddr,
        name: ServerName<'static>,
    ) -> Result<impl AsyncRead + AsyncWrite + Unpin, ConnectError> {
        let connect = TcpStream::connect(address);
        let Some(Ok(socket)) = runtime::timeout(CONNECT_LIMIT, connect).await else {
            return Err(ConnectError::Silent);
        };
        let _ = socket.set_nodelay(true);
        let Some(tls) = &self.tls else {
            return Ok(Either::Left(socket));
        };
        let session = runtime::timeout(CONNECT_LIMIT, tls.connect(name, socket)).await;
        match session
            .ok_or(ConnectError::Handshake)?
            .map_err(TlsRefusal::from)
        {
            Ok(session) => Ok(Either::Right(Box::new(session))),
            Err(TlsRefusal::Certificate(reason)) => Err(ConnectError::Untrusted(reason)),
            Err(_) => Err(ConnectError::Handshake),
        }
    }
}

/// Why there is no connection.
enum ConnectError {
    /// The host is off, or no process listens.
    Silent,
    /// It failed or took too long. A listener without TLS just waits for the end of a request.
    Handshake,
    Untrusted(CertificateError),
}

/// A connection after the answer to its ping.
enum Pinged {
    Open,
    /// An HTTP proxy has answered by itself, or takes one request on each connection.
    Spent,
}

/// `None` without an answer in HTTP.
async fn ping(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), host: &str) -> Option<Pinged> {
    let request = padded(format!("HEAD /ping HTTP/1.1\r\nhost: {host}\r\n\r\n"));
    stream.write_all(request.as_bytes()).await.ok()?;
    stream.flush().await.ok()?;
    let mut bytes = vec![0; PING_ANSWER_MAX];
    let mut have = 0;
    loop {
        have += stream
            .read(&mut bytes[have..])
            .await
            .ok()
            .filter(|count| *count > 0)?;
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut response = httparse::Response::new(&mut headers);
        if let httparse::Status::Complete(length) = response.parse(&bytes[..have]).ok()? {
            let closes = response.headers.iter().any(|header| {
                header.name.eq_ignore_ascii_case("connection")
                    && header.value.to_ascii_lowercase().ends_with(b"close")
            });
            return Some(match (response.code, response.version) {
                (Some(200), Some(1)) if length == have && !closes => Pinged::Open,
                _ => Pinged::Spent,
            });
        }
    }
}

async fn exchange<T>(
    mut stream: T,
    host: &str,
    request: &PeerRequest<'_>,
    max: usize,
) -> PeerOutcome
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    let spoken = async {
        let head = padded(head(host, request));
        stream.write_all(head.as_bytes()).await.ok()?;
        stream.write_all(request.body).await.ok()?;
        stream.flush().await.ok()?;
        read_answer(&mut stream, max).await
    };
    match runtime::timeout(ATTEMPT_LIMIT, spoken).await {
        Some(Some(answer)) => PeerOutcome::Answered(answer),
        Some(None) => PeerOutcome::Broken,
        None => PeerOutcome::Late,
    }
}

fn head(host: &str, request: &PeerRequest<'_>) -> String {
    let mut head = format!(
        "{} {} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n",
        request.method, request.target
    );
    let length = request.body.len().to_string();
    for (name, value) in [
        ("authorization", request.authorization),
        ("content-type", request.content_type),
        ("traceparent", request.traceparent),
        (cluster_identity::KEYWORD, request.cluster),
        (SIGNED_CLIENT, request.signed_client.as_deref()),
        ("content-length", Some(length.as_str())),
        ("iggy-forwarded", request.forwarded.then_some("1")),
    ] {
        if let Some(value) = value {
            // A token comes from the operator, or from a server, and must not end its line.
            head.extend([name, ": ", &value.replace(char::is_control, "?"), "\r\n"]);
        }
    }
    head.push_str("\r\n");
    head
}

/// Makes a head as long as a frame's header. A node's TCP port then hangs up at once, where it
/// would wait in silence for the rest.
fn padded(mut head: String) -> String {
    let missing = biplane_wire::HEADER_SIZE.saturating_sub(head.len());
    if missing > 0 {
        let header = format!("biplane-padding: {}\r\n", "-".repeat(missing));
        head.insert_str(head.len() - "\r\n".len(), &header);
    }
    head
}

/// Reads until the answer is complete; `None` when it never is, or is too large.
async fn read_answer(stream: &mut (impl AsyncRead + Unpin), max: usize) -> Option<Answer> {
    let mut bytes = Vec::new();
    let mut chunk = vec![0; 16 * 1024];
    loop {
        // An error is a TLS peer that just closes the socket, which does not invalidate a complete
        // response.
        let count = stream.read(&mut chunk).await.unwrap_or(0);
        bytes.extend_from_slice(&chunk[..count]);
        let ended = count == 0;
        if bytes.len() > max {
            return None;
        }
        bulk::leave_loop_for(bytes.len()).await;
        match parse(&bytes, ended) {
            Parsed::Answer(answer) => return Some(answer),
            Parsed::Incomplete if !ended => {}
            Parsed::Incomplete | Parsed::Malformed => return None,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Parsed {
    Answer(Answer),
    Incomplete,
    Malformed,
}

/// Reads what has arrived; `ended` when nothing will follow.
fn parse(mut bytes: &[u8], ended: bool) -> Parsed {
    loop {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut response = httparse::Response::new(&mut headers);
        let start = match response.parse(bytes) {
            Ok(httparse::Status::Complete(length)) => length,
            Ok(httparse::Status::Partial) => return Parsed::Incomplete,
            Err(_) => return Parsed::Malformed,
        };
        let rest = &bytes[start..];
        if !(100..200).contains(&response.code.unwrap_or(0)) {
            return body_of(&response, rest, ended);
        }
        // This is an interim response, and the final one follows.
        bytes = rest;
    }
}

fn body_of(response: &httparse::Response<'_, '_>, rest: &[u8], ended: bool) -> Parsed {
    let status = response.code.unwrap_or(0);
    let value = |name: &str| {
        let mut headers = response.headers.iter();
        let header = headers.find(|header| header.name.eq_ignore_ascii_case(name))?;
        std::str::from_utf8(header.value).ok()
    };
    let chunked = value("transfer-encoding").is_some_and(|text| text.contains("chunked"));
    let body = if status == 204 || status == 304 {
        Vec::new()
    } else if chunked {
        match unchunk(rest) {
            Some(Some(body)) => body,
            Some(None) => return Parsed::Incomplete,
            None => return Parsed::Malformed,
        }
    } else if let Some(length) = value("content-length") {
        match length.trim().parse::<usize>() {
            Ok(length) if length <= rest.len() => rest[..length].to_vec(),
            Ok(_) => return Parsed::Incomplete,
            Err(_) => return Parsed::Malformed,
        }
    } else if ended {
        rest.to_vec()
    } else {
        return Parsed::Incomplete;
    };
    let mut answer = Answer::empty(status).without_view();
    answer.body = body;
    answer.content_type = value("content-type").map(str::to_owned);
    for name in RELAYED {
        if let Some(value) = value(name) {
            answer = answer.with(name, value);
        }
    }
    Parsed::Answer(answer)
}

/// The content of a chunked body; inner `None` when more must come, outer when it is malformed.
fn unchunk(mut rest: &[u8]) -> Option<Option<Vec<u8>>> {
    let mut body = Vec::new();
    loop {
        let (start, length) = match httparse::parse_chunk_size(rest).ok()? {
            httparse::Status::Complete(found) => found,
            httparse::Status::Partial => return Some(None),
        };
        if length == 0 {
            return Some(Some(body));
        }
        let length = usize::try_from(length).ok()?;
        let end = start.checked_add(length)?;
        let Some(chunk) = rest.get(start..end) else {
            return Some(None);
        };
        body.extend_from_slice(chunk);
        let Some(after) = rest.get(end..end + 2) else {
            return Some(None);
        };
        if after != b"\r\n" {
            return None;
        }
        rest = &rest[end + 2..];
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::driver::http::produce::PAYLOAD_MAX;

    fn complete(bytes: &[u8]) -> Answer {
        match parse(bytes, false) {
            Parsed::Answer(answer) => answer,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_value_cannot_begin_another_header() {
        let request = PeerRequest {
            authorization: Some("Bearer a\r\nother: b"),
            ..PeerRequest::get("/")
        };
        let head = head("node", &request);
        assert!(head.contains("\nauthorization: Bearer a??other: b\r\n"));
    }

    #[test]
    fn answers_are_read_whole_and_cut_nowhere() {
        let texts: [&[u8]; 3] = [
            b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\niggy-view: 7\r\nserver: x\r\n\
              content-length: 2\r\n\r\n{}",
            b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nIggy-View: 7\r\n\
              Transfer-Encoding: chunked\r\n\r\n1\r\n{\r\n1\r\n}\r\n0\r\n\r\n",
            b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\ncontent-type: application/json\r\n\
              iggy-view: 7\r\ncontent-length: 2\r\n\r\n{}",
        ];
        for text in texts {
            let answer = complete(text);
            assert_eq!((answer.status, answer.body.as_slice()), (200, &b"{}"[..]));
            assert_eq!(answer.content_type.as_deref(), Some("application/json"));
            assert_eq!(answer.headers, [("iggy-view", "7".to_owned())]);
            // Two bytes at the end of a chunked body are not waited for.
            for cut in 0..text.len() - 4 {
                assert_eq!(parse(&text[..cut], false), Parsed::Incomplete, "{cut}");
            }
        }
    }

    #[test]
    fn any_number_of_heads_that_promise_an_answer_is_passed_over() {
        let mut text = b"HTTP/1.1 100 Continue\r\n\r\n".repeat(200_000);
        assert_eq!(parse(&text, false), Parsed::Incomplete);
        text.extend_from_slice(b"HTTP/1.1 204 No Content\r\n\r\n");
        assert_eq!(complete(&text).status, 204);
    }

    #[test]
    fn an_answer_with_the_largest_message_is_relayed() {
        // One more MiB for the user headers.
        let length = PAYLOAD_MAX.div_ceil(3) * 4 + (1 << 20);
        let start = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n");
        let mut text = vec![0_u8; start.len() + length];
        text[..start.len()].copy_from_slice(start.as_bytes());
        let mut stream = text.as_slice();
        let read = read_answer(&mut stream, ANSWER_MAX).now_or_never();
        assert_eq!(read.flatten().map(|answer| answer.body.len()), Some(length));
    }

    #[test]
    fn a_body_without_a_length_ends_with_the_stream() {
        let text = b"HTTP/1.1 503 Service Unavailable\r\nretry-after: 1\r\n\r\nbusy";
        assert_eq!(parse(text, false), Parsed::Incomplete);
        let Parsed::Answer(answer) = parse(text, true) else {
            panic!("it has ended");
        };
        assert_eq!(answer.body, b"busy");
        assert_eq!(answer.headers, [("retry-after", "1".to_owned())]);
    }

    #[test]
    fn what_is_no_answer_is_malformed() {
        for text in [
            &b"SSH-2.0-x\r\n\r\n"[..],
            b"HTTP/1.1 200 OK\r\ncontent-length: x\r\n\r\n",
            b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\nxyz\r\n",
        ] {
            assert_eq!(parse(text, false), Parsed::Malformed);
        }
    }

    #[test]
    fn a_request_is_written_with_what_it_came_with() {
        let request = PeerRequest {
            method: "POST",
            target: "/streams?x=1",
            authorization: Some("Bearer t"),
            content_type: Some("application/json"),
            body: b"{}",
            traceparent: None,
            cluster: None,
            forwarded: true,
            signed_client: None,
        };
        let text = head("node", &request);
        assert!(text.starts_with("POST /streams?x=1 HTTP/1.1\r\n"), "{text}");
        for line in [
            "authorization: Bearer t",
            "content-type: application/json",
            "content-length: 2",
            "iggy-forwarded: 1",
        ] {
            assert!(text.contains(&format!("\r\n{line}\r\n")), "{text}");
        }
    }
}
