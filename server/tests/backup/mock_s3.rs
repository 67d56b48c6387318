//! An S3 server, its STS and a container's credentials endpoint on loopback, in memory, that fail
//! on request.
//!
//! It checks who asks, but no signature: `scripts/check-s3` runs a real server.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::thread;

use base64ct::{Base64, Encoding as _};
use futures_rustls::pki_types::pem::PemObject as _;
use futures_rustls::pki_types::{CertificateDer, PrivateKeyDer};
use futures_rustls::rustls::{self, ServerConfig, ServerConnection, StreamOwned};
use jiff::Timestamp;
use parking_lot::{Condvar, Mutex, MutexGuard};
use sha2::{Digest as _, Sha256};

use crate::support::deployment::LIMIT;
use crate::support::web_tls::Certificate;

pub(crate) const KEY: &str = "the-key";
pub(crate) const SECRET: &str = "the-secret";
/// Small, so that every listing has pages.
const PAGE: usize = 3;
const CHECKSUM: &str = "x-amz-checksum-sha256";

pub(crate) struct Request {
    pub(crate) method: String,
    /// Empty for a listing.
    pub(crate) key: String,
    bucket: String,
    /// The parameters of the URL, or of a form.
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    Status(u16, &'static str),
    /// A gateway answers with this status and no body.
    Plain(u16),
    /// The store answers 403 with this code, and closes the connection without reading the body.
    Early(&'static str),
    /// A bit of the body flips on its way.
    Flip,
    /// The connection ends, and the request has no effect.
    CutBefore,
    /// The request has its effect, and half of the answer arrives.
    CutAnswer,
    /// The request waits for [`MockS3::release`].
    Hold,
}

/// What the store does with the checksum of an upload.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Checksums {
    #[default]
    Checked,
    /// As with Object Lock.
    Demanded,
    Ignored,
    Refused,
}

type Faults = Box<dyn FnMut(&Request) -> Fault + Send>;

#[derive(Default)]
pub(crate) struct State {
    /// With the second at which each was written.
    pub(crate) objects: BTreeMap<String, (Vec<u8>, i64)>,
    /// In seconds. It stands still unless a test moves it.
    pub(crate) clock: i64,
    /// Method and key of each request that was served.
    pub(crate) served: Vec<(String, String)>,
    /// The conditional gets that were answered without the object.
    pub(crate) unchanged: usize,
    /// For the bytes of all objects.
    pub(crate) quota: Option<usize>,
    pub(crate) lacks_conditions: bool,
    pub(crate) checksums: Checksums,
    /// What STS and the credentials endpoint accept.
    pub(crate) web_token: String,
    /// The sessions that they have granted; only the last one is valid.
    pub(crate) sessions: usize,
    /// The seconds after which they say that a session expires; by default, centuries.
    pub(crate) session_seconds: Option<i64>,
    faults: Option<Faults>,
    held: usize,
    releases: usize,
    has_ended: bool,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

pub(crate) struct MockS3 {
    address: SocketAddr,
    scheme: &'static str,
    shared: Arc<Shared>,
}

impl MockS3 {
    /// Has the bucket `bucket`.
    pub(crate) fn start() -> Self {
        Self::listen(None)
    }

    pub(crate) fn with_tls(certificate: &Certificate) -> Self {
        let chain = vec![CertificateDer::from_pem_file(&certificate.cert).expect("a certificate")];
        let key = PrivateKeyDer::from_pem_file(&certificate.key).expect("a key");
        #[allow(deprecated, reason = "the provider of the server")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .and_then(|config| config.with_no_client_auth().with_single_cert(chain, key));
        Self::listen(Some(Arc::new(config.expect("a configuration"))))
    }

    fn listen(tls: Option<Arc<ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let mock = Self {
            address: listener.local_addr().expect("an address"),
            scheme: if tls.is_some() { "https" } else { "http" },
            shared: Arc::default(),
        };
        let shared = Arc::clone(&mock.shared);
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                if shared.state.lock().has_ended {
                    return;
                }
                let (shared, tls) = (Arc::clone(&shared), tls.clone());
                thread::spawn(move || match tls {
                    None => shared.serve(socket),
                    Some(tls) => {
                        let session = ServerConnection::new(tls).expect("a session");
                        shared.serve(StreamOwned::new(session, socket))
                    }
                });
            }
        });
        mock
    }

    /// Another server with the same objects.
    pub(crate) fn copy(&self) -> Self {
        let copy = Self::start();
        copy.state().objects = self.state().objects.clone();
        copy
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock()
    }

    pub(crate) fn keys(&self, part: &str) -> Vec<String> {
        let state = self.state();
        let keys = state.objects.keys().filter(|key| key.contains(part));
        keys.cloned().collect()
    }

    /// Points a command at this server, for S3 and for STS.
    pub(crate) fn serves(&self, mut command: Command) -> Command {
        self.configure(&mut command);
        command
    }

    pub(crate) fn credentials_url(&self) -> String {
        format!("{}://{}/v1/credentials", self.scheme, self.address)
    }

    pub(crate) fn configure(&self, command: &mut Command) {
        let url = format!("{}://{}", self.scheme, self.address);
        command.env("AWS_ENDPOINT_URL", url);
        command.envs([
            ("AWS_ACCESS_KEY_ID", KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET),
        ]);
    }

    pub(crate) fn inject(&self, faults: impl FnMut(&Request) -> Fault + Send + 'static) {
        self.state().faults = Some(Box::new(faults));
    }

    /// Gives the next `count` requests of a kind this fault.
    pub(crate) fn fail(
        &self,
        (method, ending): (&'static str, &'static str),
        mut count: usize,
        fault: Fault,
    ) {
        self.inject(move |request| {
            if count == 0 || !request.is(method, ending) {
                return Fault::None;
            }
            count -= 1;
            fault
        });
    }

    pub(crate) fn heal(&self) {
        self.state().faults = None;
    }

    pub(crate) fn held(&self) -> usize {
        self.state().held
    }

    pub(crate) fn wait_held(&self, count: usize) {
        let is_short = |state: &mut State| state.held < count;
        let waited = self
            .shared
            .changed
            .wait_while_for(&mut self.state(), is_short, LIMIT);
        assert!(!waited.timed_out(), "{count} requests were not held");
    }

    /// Serves the requests that are held.
    pub(crate) fn release(&self) {
        let mut state = self.state();
        state.faults = None;
        state.releases += 1;
        self.shared.changed.notify_all();
        self.shared
            .changed
            .wait_while(&mut state, |state| state.held > 0);
    }
}

impl Drop for MockS3 {
    fn drop(&mut self) {
        self.state().has_ended = true;
        self.release();
        let _ = TcpStream::connect(self.address);
    }
}

impl Shared {
    fn serve(&self, socket: impl Read + Write) -> io::Result<()> {
        let mut socket = BufReader::new(socket);
        loop {
            let mut request = Request::read_head(&mut socket)?;
            let mut state = self.state.lock();
            let fault = state
                .faults
                .as_mut()
                .map_or(Fault::None, |faults| faults(&request));
            let releases = state.releases;
            let is_early = matches!(fault, Fault::Early(_));
            if !is_early {
                MutexGuard::unlocked(&mut state, || request.read_body(&mut socket))?;
            }
            if fault == Fault::Flip {
                request.body[0] ^= 1;
            }
            if fault == Fault::Hold {
                state.held += 1;
                self.changed.notify_all();
                self.changed
                    .wait_while(&mut state, |state| state.releases == releases);
                state.held -= 1;
                self.changed.notify_all();
            }
            let (status, body) = match fault {
                Fault::CutBefore => return Ok(()),
                Fault::Status(status, code) => error(status, code),
                Fault::Plain(status) => (status, Vec::new()),
                Fault::Early(code) => error(403, code),
                Fault::None | Fault::Flip | Fault::CutAnswer | Fault::Hold => {
                    state.answer(&request)
                }
            };
            let mut head = format!("HTTP/1.1 {status} X\r\ncontent-length: {}", body.len());
            if status == 200 && !matches!(fault, Fault::Plain(_) | Fault::Status(..)) {
                let object = if request.method == "PUT" {
                    &request.body
                } else {
                    &body
                };
                head += &format!("\r\netag: {}", tag(object));
                if let Some(checksum) = state.checksum(&request) {
                    head += &format!("\r\n{CHECKSUM}: {checksum}");
                }
            }
            drop(state);
            let answer = [head.as_bytes(), b"\r\n\r\n", &body].concat();
            if fault == Fault::CutAnswer {
                return socket.get_mut().write_all(&answer[..answer.len() / 2]);
            }
            socket.get_mut().write_all(&answer)?;
            socket.get_mut().flush()?;
            if is_early {
                return Ok(());
            }
        }
    }
}

impl Request {
    fn read_head(socket: &mut impl BufRead) -> io::Result<Self> {
        let mut lines = Vec::new();
        for line in socket.lines() {
            match line? {
                line if line.is_empty() => break,
                line => lines.push(line),
            }
        }
        let (first, rest) = lines.split_first().ok_or(io::ErrorKind::UnexpectedEof)?;
        let headers: BTreeMap<String, String> = rest
            .iter()
            .filter_map(|line| line.split_once(": "))
            .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
            .collect();
        let (method, target) = first.split_once(" /").expect("a request line");
        let target = target.trim_end_matches(" HTTP/1.1");
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
        let (bucket, key) = path.split_once('/').unwrap_or_default();
        Ok(Self {
            method: method.to_owned(),
            key: key.to_owned(),
            bucket: bucket.to_owned(),
            query: form_urlencoded::parse(query.as_bytes())
                .into_owned()
                .collect(),
            headers,
            body: Vec::new(),
        })
    }

    fn read_body(&mut self, socket: &mut BufReader<impl Read + Write>) -> io::Result<()> {
        if self.headers.contains_key("expect") {
            socket
                .get_mut()
                .write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
        }
        let length = self.headers.get("content-length");
        self.body = vec![0; length.map_or(0, |length| length.parse().expect("a length"))];
        socket.read_exact(&mut self.body)?;
        if self.method == "POST" {
            self.query = form_urlencoded::parse(&self.body).into_owned().collect();
        }
        Ok(())
    }

    pub(crate) fn is(&self, method: &str, ending: &str) -> bool {
        self.method == method && self.key.ends_with(ending)
    }

    /// Whether it is for STS or the credentials endpoint.
    pub(crate) fn asks_for_keys(&self) -> bool {
        self.method == "POST" || self.bucket == "v1" && self.key == "credentials"
    }

    pub(crate) fn is_conditional(&self) -> bool {
        self.headers.contains_key("if-match") || self.headers.contains_key("if-none-match")
    }

    fn parameter(&self, name: &str) -> &str {
        self.query.get(name).map_or("", String::as_str)
    }
}

impl State {
    fn checksum<'a>(&self, request: &'a Request) -> Option<&'a String> {
        request
            .headers
            .get(CHECKSUM)
            .filter(|_| self.checksums != Checksums::Ignored)
    }

    fn answer(&mut self, request: &Request) -> (u16, Vec<u8>) {
        if request.method == "POST" {
            return self.assume_role(request);
        }
        if request.asks_for_keys() {
            return self.container_keys(request);
        }
        let key = request.parameter("X-Amz-Credential").split('/').next();
        match (key, request.parameter("X-Amz-Security-Token")) {
            (Some(KEY), "") => {}
            (Some("session"), token) if token == format!("+{}", self.sessions) => {}
            (Some("session"), _) => return error(400, "ExpiredToken"),
            _ => return error(403, "InvalidAccessKeyId"),
        }
        if request.bucket != "bucket" {
            return error(404, "NoSuchBucket");
        }
        match (self.checksum(request), self.checksums) {
            (None, Checksums::Demanded) if request.method == "PUT" => {
                return error(400, "InvalidRequest");
            }
            (Some(_), Checksums::Refused) => return error(400, "InvalidArgument"),
            (Some(sent), _) if *sent != Base64::encode_string(&Sha256::digest(&request.body)) => {
                return error(400, "BadDigest");
            }
            _ => {}
        }
        self.served
            .push((request.method.clone(), request.key.clone()));
        let stored = self.objects.get(&request.key).map(|object| &object.0);
        let if_match = request.headers.get("if-match");
        let if_none_match = request.headers.get("if-none-match");
        let must_be_new = if_none_match.is_some();
        let used = || {
            self.objects
                .values()
                .map(|object| object.0.len())
                .sum::<usize>()
        };
        match request.method.as_str() {
            "GET" if request.key.is_empty() => (200, self.page(request).into_bytes()),
            "GET"
                if stored
                    .zip(if_none_match)
                    .is_some_and(|(bytes, known)| tag(bytes) == *known) =>
            {
                self.unchanged += 1;
                (304, Vec::new())
            }
            "GET" => stored.map_or(error(404, "NoSuchKey"), |bytes| (200, bytes.clone())),
            "PUT" if self.lacks_conditions && (must_be_new || if_match.is_some()) => {
                error(501, "NotImplemented")
            }
            "PUT" if must_be_new && stored.is_some() => error(412, "PreconditionFailed"),
            "PUT" if if_match.is_some() && if_match != stored.map(|bytes| tag(bytes)).as_ref() => {
                error(412, "PreconditionFailed")
            }
            "PUT"
                if self
                    .quota
                    .is_some_and(|quota| used() + request.body.len() > quota) =>
            {
                error(403, "QuotaExceeded")
            }
            "PUT" => {
                self.objects
                    .insert(request.key.clone(), (request.body.clone(), self.clock));
                (200, Vec::new())
            }
            "DELETE" => {
                self.objects.remove(&request.key);
                (204, Vec::new())
            }
            _ => error(405, "MethodNotAllowed"),
        }
    }

    fn page(&self, request: &Request) -> String {
        let escape = |text: &str| text.replace('&', "&amp;").replace('<', "&lt;");
        let after = request.parameter("continuation-token");
        let found: Vec<_> = self
            .objects
            .iter()
            .filter(|(key, _)| key.starts_with(request.parameter("prefix")) && key.as_str() > after)
            .collect();
        let mut text = format!("<IsTruncated>{}</IsTruncated>", found.len() > PAGE);
        if found.len() > PAGE {
            let last = escape(found[PAGE - 1].0);
            text += &format!("<NextContinuationToken>{last}</NextContinuationToken>");
        }
        for (key, (bytes, second)) in found.into_iter().take(PAGE) {
            text += &format!(
                "<Contents><Key>{}</Key><LastModified>{}</LastModified><Size>{}</Size></Contents>",
                escape(key),
                Timestamp::from_second(*second).expect("a time"),
                bytes.len()
            );
        }
        format!(r#"<?xml version="1.0"?><ListBucketResult xmlns="a">{text}</ListBucketResult>"#)
    }

    fn assume_role(&mut self, request: &Request) -> (u16, Vec<u8>) {
        let expected = [
            ("Action", "AssumeRoleWithWebIdentity"),
            ("RoleArn", "the-role"),
            ("WebIdentityToken", &self.web_token),
        ];
        if expected
            .iter()
            .any(|(name, value)| request.parameter(name) != *value)
        {
            return error(400, "InvalidIdentityToken");
        }
        self.sessions += 1;
        let text = format!(
            "<Response><Credentials><AccessKeyId>session</AccessKeyId>\
             <SecretAccessKey>{SECRET}</SecretAccessKey><SessionToken>+{}</SessionToken>\
             <Expiration>{}</Expiration></Credentials></Response>",
            self.sessions,
            self.expiry()
        );
        (200, text.into_bytes())
    }

    fn container_keys(&mut self, request: &Request) -> (u16, Vec<u8>) {
        let token = request.headers.get("authorization");
        let token = token.map_or("", String::as_str);
        if token != self.web_token {
            return (400, format!("InvalidToken: {token}\n").into_bytes());
        }
        self.sessions += 1;
        let keys = serde_json::json!({
            "AccessKeyId": "session", "SecretAccessKey": SECRET, "AccountId": "1",
            "Token": format!("+{}", self.sessions), "Expiration": self.expiry().to_string(),
        });
        (200, keys.to_string().into_bytes())
    }

    fn expiry(&self) -> Timestamp {
        let second = Timestamp::now().as_second() + self.session_seconds.unwrap_or(1 << 34);
        Timestamp::from_second(second).expect("a time")
    }
}

fn tag(bytes: &[u8]) -> String {
    format!("\"{}\"", blake3::hash(bytes))
}

fn error(status: u16, code: &str) -> (u16, Vec<u8>) {
    let text = format!("<Error><Code>{code}</Code><Message>no\n\u{9b}2J</Message></Error>");
    (status, text.into_bytes())
}
