//! The HTTP listener. It accepts HTTP/1.1 and HTTP/2 connections, and routes, authenticates and
//! serves their requests.

mod hang_ups;
mod streams;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, FutureExt as _};
use futures_rustls::TlsAcceptor;
use tracing::debug;
use trillium_http::h2::H2Connection;
use trillium_http::{Body, Conn, HttpConfig, HttpContext, KnownHeaderName, Method, Status};

use self::streams::{Counted, IdleTimeout};
use super::answer::Answer;
use super::call::{Call, Caller, Head};
use super::nodes::Tunnel;
use super::peer::SIGNED_CLIENT;
use super::route::{self, Endpoint, Found, Route};
use super::{Web, WebSetup, cors, statuses, trace, ui};
use crate::core::cluster_identity;
use crate::driver::connection::{Accepted, next_admitted};
use crate::driver::limits::{
    ANONYMOUS_REQUEST_MAX, Client, RequestMemory, SMALL_REQUEST_MAX, count,
};
use crate::driver::os::runtime::{self, TcpListener, TcpStream};

/// How long a TLS handshake may take.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(10);
/// How much of a refused request is read, so that the answer is not lost with the connection:
/// closing a socket with unread bytes resets the connection.
const REFUSED_READ: u64 = 64 << 20;
/// How long that may take.
const REFUSED_LIMIT: Duration = Duration::from_secs(2);
/// Largest head of a request.
pub(crate) const HEAD_MAX: usize = 32 * 1024;
/// A body is in memory several times while it is served: as JSON, as a batch and as a frame.
pub(super) const BODY_COPIES: usize = 4;
/// How long a body may wait for memory.
const MEMORY_LIMIT: Duration = Duration::from_secs(10);
/// Bytes of an answer that the library may copy ahead of the socket.
const ANSWER_BUFFER_MAX: usize = 128 << 10;
/// A token is checked again after a slower body, which would otherwise outlast its end.
const TOKEN_CHECK_AGE_MAX: Duration = Duration::from_secs(1);
/// Time between two checks whether the client of a login has gone.
const HANG_UP_PERIOD: Duration = Duration::from_millis(20);

/// The running listener.
pub(crate) struct HttpListener {
    context: Arc<HttpContext>,
}

impl HttpListener {
    /// Starts to accept.
    pub(crate) fn start(listener: TcpListener, setup: WebSetup) -> Self {
        let acceptor = setup.tls.as_ref().map(|files| files.acceptor.clone());
        let limit = setup.config.max_request_size.0;
        let config = HttpConfig::default()
            .with_received_body_max_len(limit)
            .with_head_max_len(HEAD_MAX)
            .with_response_buffer_max_len(ANSWER_BUFFER_MAX)
            .with_body_write_chunk_len(ANSWER_BUFFER_MAX / 2)
            .without_panic_on_invalid_response_headers();
        let mut context = HttpContext::new();
        context.set_config(config);
        let context = Arc::new(context);
        let web = Arc::new(Web::new(setup));
        let running = Self {
            context: Arc::clone(&context),
        };
        runtime::spawn(accept(listener, acceptor, context, web));
        running
    }

    /// Closes idle connections and stops accepting.
    pub(crate) fn shut_down(&self) {
        drop(self.context.shut_down());
    }
}

/// The byte stream of a connection, with or without TLS.
trait Transport: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static> Transport for T {}

/// One connection, as its requests see it.
struct Connection {
    web: Arc<Web>,
    socket: TcpStream,
    peer: SocketAddr,
    client: Arc<Client>,
    /// The TCP port to which a request has asked this connection to be joined.
    tunnel: parking_lot::Mutex<Option<Tunnel>>,
}

async fn accept(
    listener: TcpListener,
    acceptor: Option<TlsAcceptor>,
    context: Arc<HttpContext>,
    web: Arc<Web>,
) {
    let next = || next_admitted(&listener, &web.limits.http);
    while let Some(accepted) = context.swansong().interrupt(next()).await {
        let Accepted {
            socket,
            address: peer,
            registration,
        } = accepted;
        let connection = Arc::new(Connection {
            web: Arc::clone(&web),
            socket,
            peer,
            client: Arc::clone(&registration.client),
            tunnel: parking_lot::Mutex::default(),
        });
        let acceptor = acceptor.clone();
        let context = Arc::clone(&context);
        runtime::spawn(async move {
            let served = Box::pin(serve(connection, acceptor, context));
            registration.client.unless_closed(served).await;
            drop(registration);
        });
    }
}

async fn serve(on: Arc<Connection>, acceptor: Option<TlsAcceptor>, context: Arc<HttpContext>) {
    let socket = on.socket.clone();
    let peer = on.peer;
    let Some(acceptor) = acceptor else {
        return http1(IdleTimeout::new(socket), on, context).await;
    };
    match runtime::timeout(HANDSHAKE_LIMIT, acceptor.accept(socket)).await {
        Some(Ok(session)) if session.get_ref().1.alpn_protocol() == Some(b"h2") => {
            http2(IdleTimeout::new(session), on, context).boxed().await;
        }
        Some(Ok(session)) => http1(IdleTimeout::new(session), on, context).boxed().await,
        Some(Err(error)) => debug!(%peer, %error, "no TLS session for HTTP"),
        None => debug!(%peer, "the TLS handshake for HTTP takes too long"),
    }
}

async fn http1<T: Transport>(
    mut stream: IdleTimeout<T>,
    on: Arc<Connection>,
    context: Arc<HttpContext>,
) {
    let served = context.run(stream.share(), |conn| handle(Arc::clone(&on), conn).boxed());
    let served = served.await.map(drop);
    let tunnel = on.tunnel.lock().take();
    if let Some(tunnel) = tunnel {
        return tunnel.join(stream, &on.client).await;
    }
    if stream.has_refused_head() {
        count(&on.web.limits.counts.http_head_size);
    }
    if let Err(error) = served {
        return debug!(peer = %on.peer, %error, "an HTTP connection ended");
    }
    let close = async {
        stream.close().await?;
        // Closing a stream of the runtime only flushes it.
        on.socket.shutdown(std::net::Shutdown::Write)?;
        futures::io::copy(stream.take(REFUSED_READ), &mut futures::io::sink()).await
    };
    runtime::timeout(REFUSED_LIMIT, close).await;
}

async fn http2<T: Transport>(stream: T, on: Arc<Connection>, context: Arc<HttpContext>) {
    let connection = H2Connection::new(context);
    let peer = on.peer;
    let mut driver = Arc::clone(&connection).run(stream);
    while let Some(next) = driver.next().await {
        match next {
            Ok(conn) => {
                let client = Arc::clone(&on.client);
                let on = Arc::clone(&on);
                runtime::spawn(async move {
                    let served = H2Connection::process_inbound(conn, |conn| handle(on, conn));
                    if let Some(Err(error)) = client.unless_closed(Box::pin(served)).await {
                        debug!(%peer, %error, "an HTTP/2 stream ended");
                    }
                });
            }
            Err(error) => {
                debug!(%peer, %error, "an HTTP/2 connection ended");
                break;
            }
        }
    }
}

/// Handles one request and returns its response.
async fn handle<T: Transport>(on: Arc<Connection>, mut conn: Conn<T>) -> Conn<T> {
    let web = &on.web;
    on.client.record_activity();
    let mut head = head_of(&conn, on.peer);
    if head.forwarded
        && let Some(voucher) = conn.request_headers().get_str(SIGNED_CLIENT)
        && let Some(client) = web
            .tokens
            .verify_client_address(voucher, head.authorization.as_deref())
    {
        head.client = client;
    }
    if let Some(folder) = &web.ui
        && let Some(path) = ui::path_below(&head.path)
        && web.metrics_path() != Some(head.path.as_str())
    {
        let (answer, rest) = folder.serve(head.method, path).await;
        let mut conn = write(answer, conn, &on.client);
        if let Some(body) = rest {
            conn.set_response_body(body);
        }
        return conn;
    }
    web.unwrap_own_relay(&mut head);
    web.requests.fetch_add(1, Ordering::Relaxed);
    let span = trace::start(&mut head, conn.method().as_str(), web.metrics_path());
    let (Ok(answer) | Err(answer)) = on.answer(&head, &mut conn).await;
    let answer = web.with_status_of_route(&head, answer);
    trace::end(span, &answer);
    let answer = web.with_view(answer);
    write(
        cors::mark(&web.config.cors, &web.origins, &head, answer),
        conn,
        &on.client,
    )
}

impl Connection {
    async fn answer<T: Transport>(
        &self,
        head: &Head,
        conn: &mut Conn<T>,
    ) -> Result<Answer, Answer> {
        let web = &self.web;
        if let Some(meant) = &head.cluster {
            web.check_cluster(meant)?;
        }
        let admitted = web.admit(head).await?;
        if let (Endpoint::Tunnel, Some(caller)) = (admitted.route.endpoint, &admitted.caller) {
            let is_upgrade = conn.http_version() == trillium_http::Version::Http1_1
                && conn.request_headers().has_header(KnownHeaderName::Upgrade);
            let opened = web.open_tunnel(&admitted.parameters[0], caller, is_upgrade);
            let (answer, tunnel) = opened.await?;
            *self.tunnel.lock() = Some(tunnel);
            return Ok(answer);
        }
        let too_busy = || {
            count(&web.limits.counts.http_requests);
            Answer::transport(503, "server_busy", "Too many requests are in progress")
        };
        let protect = || self.client.protect().ok_or_else(too_busy);
        if let Some(caller) = &admitted.caller {
            let endpoint = admitted.route.endpoint;
            let place = web.in_progress.take(endpoint, caller);
            let held = place.zip(self.client.protect());
            // Metrics and status are still served, so that an operator can see why the node is
            // busy.
            if held.is_none() && !matches!(endpoint, Endpoint::Metrics | Endpoint::Status) {
                return Err(too_busy());
            }
            let checked_at = Instant::now();
            let (body, _memory) = self.body(head, admitted.route, conn).await?;
            if checked_at.elapsed() > TOKEN_CHECK_AGE_MAX {
                web.authenticate(head, endpoint).await?;
            }
            let served = web.finish(admitted, head.clone(), body);
            // A poll that waits must neither keep its place nor store an offset for a client that
            // has gone.
            return match endpoint {
                Endpoint::DeferredPoll => self.unless_hung_up(served, HANG_UP_PERIOD).await,
                Endpoint::Fetch => self.fetch(head, served).await,
                _ => Ok(served.await),
            };
        }
        let (body, _) = self.body(head, admitted.route, conn).await?;
        let served = web.finish(admitted, head.clone(), body);
        // Health checks are answered whatever else is in progress.
        if head.method == Method::Get {
            return Ok(served.await);
        }
        let _busy = protect()?;
        // Giving up the login spares its password hash, unless that has begun.
        self.unless_hung_up(served, HANG_UP_PERIOD).await
    }

    /// Reads a body within its route's limit, once the budget has memory for it.
    async fn body<T: Transport>(
        &self,
        head: &Head,
        route: Route,
        conn: &mut Conn<T>,
    ) -> Result<(Vec<u8>, Option<RequestMemory>), Answer> {
        let limits = &self.web.limits;
        let BodyLimit {
            bytes: limit,
            name,
            refusals,
        } = self.web.body_limit(route);
        let too_large = || {
            count(refusals);
            let reason = format!("The body is larger than the limit of {limit} bytes ({name})");
            Answer::transport(413, "payload_too_large", &reason).closing()
        };
        if head
            .content_length
            .is_some_and(|length| length > limit as u64)
        {
            // Reading would send "100 Continue" to a client that waits for it.
            if !conn.request_headers().has_header(KnownHeaderName::Expect) {
                let rest = conn.request_body().with_max_len(REFUSED_READ).drain();
                runtime::timeout(REFUSED_LIMIT, rest).await;
            }
            return Err(too_large());
        }
        if !matches!(head.method, Method::Post | Method::Put) {
            return Ok((Vec::new(), None));
        }
        let size = head.content_length.map_or(limit, |length| length as usize);
        let mut memory = None;
        if size > SMALL_REQUEST_MAX && limit > ANONYMOUS_REQUEST_MAX {
            let admitted = limits.admit_request(size.saturating_mul(BODY_COPIES));
            let busy = || Answer::transport(503, "server_busy", "No memory is free").closing();
            memory = Some(
                runtime::timeout(MEMORY_LIMIT, admitted)
                    .await
                    .ok_or_else(busy)?,
            );
        }
        let _receiving = memory.is_some().then(|| self.client.receive(size));
        let is_encoded = head.content_encoding.is_some() && route.endpoint != Endpoint::Ingest;
        match conn
            .request_body()
            .with_max_len(limit as u64)
            .read_bytes()
            .await
        {
            Ok(body) if !body.is_empty() && is_encoded => {
                let text = "`Content-Encoding` is not supported: send the body uncompressed";
                Err(Answer::text(415, text).with("accept-encoding", "identity"))
            }
            Ok(body) => Ok((body, memory)),
            Err(trillium_http::Error::Io(error))
                if matches!(
                    error.kind(),
                    io::ErrorKind::UnexpectedEof
                        | io::ErrorKind::ConnectionReset
                        | io::ErrorKind::BrokenPipe
                        | io::ErrorKind::TimedOut
                        | io::ErrorKind::InvalidData
                ) =>
            {
                Err(Answer::text(400, "The body cannot be read").closing())
            }
            Err(_) => Err(too_large()),
        }
    }
}

/// The codings of a request, such as gzip. Some clients put their character set there by mistake,
/// and send plain JSON.
fn content_encoding<T: Transport>(conn: &Conn<T>) -> Option<String> {
    const PLAIN: [&str; 4] = ["", "identity", "utf-8", "utf8"];
    let values = conn
        .request_headers()
        .get_values(KnownHeaderName::ContentEncoding)?;
    let lines = values.iter().map(AsRef::<[u8]>::as_ref);
    let codings = lines.flat_map(|line| line.split(|byte| *byte == b','));
    let codings = codings.map(|it| String::from_utf8_lossy(it.trim_ascii()).to_ascii_lowercase());
    let codings = Vec::from_iter(codings.filter(|it| !PLAIN.contains(&it.as_str())));
    (!codings.is_empty()).then(|| codings.join(","))
}

/// The most bytes of a body, and what limits them.
#[derive(Clone, Copy)]
struct BodyLimit<'a> {
    bytes: usize,
    name: &'static str,
    refusals: &'a AtomicU64,
}

fn head_of<T: Transport>(conn: &Conn<T>, peer: SocketAddr) -> Head {
    let headers = conn.request_headers();
    let text = |name: &'static str| headers.get_str(name).map(str::to_owned);
    let (method, query) = match conn.method() {
        Method::Head => (Method::Get, without_auto_commit(conn.querystring())),
        method => (method, conn.querystring().to_owned()),
    };
    let key = form_urlencoded::parse(query.as_bytes())
        .find(|(name, _)| name == "key_header")
        .and_then(|(_, header)| {
            headers
                .get(&*header)
                .map(|it| AsRef::<[u8]>::as_ref(it).to_vec())
        });
    Head {
        content_encoding: content_encoding(conn),
        key,
        method,
        path: conn.path().to_owned(),
        query,
        authorization: text("authorization"),
        content_type: text("content-type"),
        content_length: headers.content_length(),
        origin: text("origin"),
        cluster: text(cluster_identity::KEYWORD),
        traceparent: text("traceparent").filter(|it| it.bytes().all(|it| it.is_ascii_graphic())),
        forwarded: headers.has_header("iggy-forwarded"),
        preflight: method == Method::Options,
        private_network: headers.has_header("access-control-request-private-network"),
        peer,
        client: peer,
    }
}

/// HEAD delivers no messages, so it must not store an offset for them.
fn without_auto_commit(query: &str) -> String {
    let is_kept = |pair: &&str| {
        form_urlencoded::parse(pair.as_bytes()).all(|(name, _)| name != "auto_commit")
    };
    query
        .split('&')
        .filter(is_kept)
        .collect::<Vec<_>>()
        .join("&")
}

/// An admitted request.
struct Admitted {
    route: Route,
    parameters: Vec<String>,
    caller: Option<Caller>,
}

impl Web {
    fn metrics_path(&self) -> Option<&str> {
        let metrics = &self.config.metrics;
        metrics.enabled.then_some(metrics.endpoint.as_str())
    }

    fn body_limit(&self, route: Route) -> BodyLimit<'_> {
        let counts = &self.limits.counts;
        let usual = self.config.max_request_size.as_usize();
        let (bytes, name, refusals) = match route.endpoint {
            Endpoint::Ingest => (
                self.limits.http_ingest_max,
                "http.max_ingest_size",
                &counts.http_ingest_size,
            ),
            Endpoint::IngestBatches => {
                // The rest is for the 12 bytes before each batch, which has at least 256.
                let bytes = self.message_size_max as usize;
                (
                    bytes + bytes / 16,
                    "message_bus.max_message_size",
                    &counts.http_ingest_size,
                )
            }
            _ if route.is_public && usual >= ANONYMOUS_REQUEST_MAX => (
                ANONYMOUS_REQUEST_MAX,
                "anonymous_request_size",
                &counts.anonymous_request_size,
            ),
            _ => (usual, "http.max_request_size", &counts.http_body_size),
        };
        BodyLimit {
            bytes,
            name,
            refusals,
        }
    }

    /// Applies the statuses for plain clients to every failure of their routes, however early.
    fn with_status_of_route(&self, head: &Head, answer: Answer) -> Answer {
        if answer.status < 300 {
            return answer;
        }
        match route::find(head.method, &head.path, self.metrics_path()) {
            Found::Route(route, _) if route.endpoint.is_plain() => {
                statuses::for_plain_clients(answer)
            }
            _ => answer,
        }
    }

    /// Finds the route and authenticates the caller, before the body is read.
    async fn admit(&self, head: &Head) -> Result<Admitted, Answer> {
        cors::check_origin(&self.origins, head)?;
        if let Some(answer) = cors::preflight(&self.config.cors, &self.origins, head) {
            return Err(answer);
        }
        let (route, parameters) = match route::find(head.method, &head.path, self.metrics_path()) {
            Found::Route(route, parameters) => (route, parameters),
            Found::OtherMethods(allowed) => {
                return Err(Answer::empty(405).with("allow", allowed));
            }
            Found::BadParameter => {
                return Err(Answer::text(
                    400,
                    "Invalid URL: a path segment is not UTF-8",
                ));
            }
            Found::Nothing => return Err(Answer::empty(404)),
        };
        let caller = if route.is_public {
            None
        } else {
            Some(self.authenticate(head, route.endpoint).await?)
        };
        Ok(Admitted {
            route,
            parameters,
            caller,
        })
    }

    /// Serves an admitted request.
    async fn finish(self: &Arc<Self>, admitted: Admitted, head: Head, body: Vec<u8>) -> Answer {
        let (route, parameters) = (admitted.route, admitted.parameters);
        let call = Call {
            head,
            parameters,
            body,
            reply_memory: parking_lot::Mutex::default(),
            partition: std::sync::OnceLock::new(),
        };
        match admitted.caller {
            Some(caller) => {
                let web = Arc::clone(self);
                let served = async move {
                    let answer = web.place(route, &call, &caller).await;
                    call.keep(web.limits.account_reply(answer.body.len()));
                    (answer, call.reply_memory.into_inner())
                };
                // The connection counts the answer before this task yields to the loop again.
                let (answer, _held) = self.bulk.run_movable(served.boxed()).await;
                answer
            }
            None => match self.serve_public(route.endpoint, &call).await {
                Ok(answer) | Err(answer) => answer,
            },
        }
    }

    /// Adds the node's view to a response that should have one.
    fn with_view(&self, answer: Answer) -> Answer {
        if answer.viewless || !answer.is_success() {
            return answer;
        }
        let view = self.status.view().to_string();
        answer.with("iggy-view", view)
    }
}

fn write<T: Transport>(answer: Answer, mut conn: Conn<T>, client: &Arc<Client>) -> Conn<T> {
    let status = Status::try_from(answer.status).unwrap_or(Status::Ok);
    conn.set_status(status);
    let http1 = matches!(
        conn.http_version(),
        trillium_http::Version::Http1_0 | trillium_http::Version::Http1_1
    );
    let headers = conn.response_headers_mut();
    if let Some(content_type) = answer.content_type {
        headers.insert(KnownHeaderName::ContentType, content_type);
    }
    for (name, value) in answer.headers {
        headers.insert(name, value);
    }
    if answer.closes && http1 {
        headers.insert(KnownHeaderName::Connection, "close");
    }
    if answer.body.len() > SMALL_REQUEST_MAX {
        let length = Some(answer.body.len() as u64);
        conn.set_response_body(Body::new_streaming(
            Counted::new(answer.body, client),
            length,
        ));
    } else if !answer.body.is_empty() || ![101, 204].contains(&answer.status) {
        conn.set_response_body(answer.body);
    }
    conn
}
