//! The sections of the listeners for clients: TCP, WebSocket, QUIC and HTTP.

use serde::Deserialize;

use crate::config::values::{ConfigDuration, ConfigSize, Secret};

/// `[tcp]`.
#[derive(Debug, Clone, Deserialize)]
pub struct Tcp {
    /// Serve clients over TCP.
    pub enabled: bool,
    /// `IP:PORT`; with clustering the port comes from the roster.
    pub address: String,
    /// TLS on the same port, in place of plain TCP.
    pub tls: ListenerTls,
}

/// `[tcp.tls]` and `[websocket.tls]`.
#[derive(Debug, Clone, Deserialize)]
pub struct ListenerTls {
    /// Speak TLS with clients.
    pub enabled: bool,
    /// Generate a certificate at boot while `cert_file` does not exist.
    pub self_signed: bool,
    /// Path of the certificate chain, in PEM format.
    pub cert_file: String,
    /// Path of the private key, in PEM format.
    pub key_file: String,
}

/// `[websocket]`.
#[derive(Debug, Clone, Deserialize)]
pub struct WebSocket {
    /// Serve clients over WebSocket.
    pub enabled: bool,
    /// `IP:PORT`; with clustering the port comes from the roster.
    pub address: String,
    /// Bytes read at once.
    pub read_buffer_size: Option<ConfigSize>,
    /// Bytes gathered before a write.
    pub write_buffer_size: Option<ConfigSize>,
    /// Bytes that may wait to be written.
    pub max_write_buffer_size: Option<ConfigSize>,
    /// Largest message of a client.
    pub max_message_size: Option<ConfigSize>,
    /// Largest WebSocket frame of a client.
    pub max_frame_size: Option<ConfigSize>,
    /// Accept frames that are not masked.
    pub accept_unmasked_frames: bool,
    /// TLS on the same port, in place of plain WebSocket.
    pub tls: ListenerTls,
}

/// `[quic]`.
#[derive(Debug, Clone, Deserialize)]
pub struct Quic {
    /// Serve clients over QUIC.
    pub enabled: bool,
    /// The `IP:PORT` to listen on.
    pub address: String,
    /// Streams of a connection served at once.
    pub max_concurrent_bidi_streams: u64,
    /// First datagram size.
    pub initial_mtu: ConfigSize,
    /// Maximum bytes that are sent and not yet acknowledged.
    pub send_window: ConfigSize,
    /// Bytes of a connection that may arrive unread.
    pub receive_window: ConfigSize,
    /// Bytes of a stream that may arrive unread.
    pub stream_receive_window: ConfigSize,
    /// Interval of pings on a silent connection; zero is off.
    pub keep_alive_interval: ConfigDuration,
    /// Silence that ends a connection; zero is off.
    pub max_idle_timeout: ConfigDuration,
    /// The certificate of the listener.
    pub certificate: QuicCertificate,
}

/// `[quic.certificate]`.
#[derive(Debug, Clone, Deserialize)]
pub struct QuicCertificate {
    /// Generate a certificate at boot instead of reading files.
    pub self_signed: bool,
    /// Path of the certificate chain, in PEM format.
    pub cert_file: String,
    /// Path of the private key, in PEM format.
    pub key_file: String,
}

/// `[http]`.
#[derive(Debug, Clone, Deserialize)]
pub struct Http {
    /// Serve the HTTP API.
    pub enabled: bool,
    /// The `IP:PORT` to listen on.
    pub address: String,
    /// Largest request body.
    pub max_request_size: ConfigSize,
    /// Largest body of the ingest route, before and after expansion.
    pub max_ingest_size: ConfigSize,
    /// Serve the folder `web_ui_path` at `/ui`.
    pub web_ui: bool,
    /// Folder with the built web UI.
    pub web_ui_path: String,
    /// TLS on the same port.
    pub tls: HttpTls,
    /// Cross-origin rules.
    pub cors: HttpCors,
    /// Metrics route.
    pub metrics: HttpMetrics,
    /// How access tokens are issued and verified.
    pub jwt: HttpJwt,
}

/// `[http.tls]`.
#[derive(Debug, Clone, Deserialize)]
pub struct HttpTls {
    /// Speak HTTPS.
    pub enabled: bool,
    /// Path of the certificate chain, in PEM format.
    pub cert_file: String,
    /// Path of the private key, in PEM format.
    pub key_file: String,
    /// Path of the CAs or certificates of the other nodes, in PEM format.
    pub ca_file: String,
}

/// `[http.cors]`.
#[derive(Debug, Clone, Deserialize)]
pub struct HttpCors {
    /// Answer CORS preflight requests.
    pub enabled: bool,
    /// Methods that cross-origin requests may use.
    pub allowed_methods: Vec<String>,
    /// Origins that may send requests, besides those of the nodes.
    pub allowed_origins: Vec<String>,
    /// Headers that cross-origin requests may have.
    pub allowed_headers: Vec<String>,
    /// Response headers that scripts of other origins may read.
    pub exposed_headers: Vec<String>,
    /// Allow requests with credentials, such as cookies.
    pub allow_credentials: bool,
    /// Allow pages on public networks to call this server on a private one.
    pub allow_private_network: bool,
}

/// `[http.metrics]`.
#[derive(Debug, Clone, Deserialize)]
pub struct HttpMetrics {
    /// Serve metrics.
    pub enabled: bool,
    /// URL path of the metrics.
    pub endpoint: String,
}

/// `[http.jwt]`.
#[derive(Debug, Clone, Deserialize)]
pub struct HttpJwt {
    /// The signature algorithm.
    pub algorithm: String,
    /// `iss` of issued tokens.
    pub issuer: String,
    /// `aud` of issued tokens.
    pub audience: String,
    /// Accepted issuers.
    pub valid_issuers: Vec<String>,
    /// Accepted audiences.
    pub valid_audiences: Vec<String>,
    /// Tolerated difference of clocks.
    pub clock_skew: ConfigDuration,
    /// Delay before an issued token becomes valid.
    pub not_before: ConfigDuration,
    /// Lifetime of an issued token.
    pub access_token_expiry: String,
    /// The secret that signs tokens.
    pub encoding_secret: Secret,
    /// The secret that verifies tokens.
    pub decoding_secret: Secret,
    /// The secrets are base64 text.
    pub use_base64_secret: bool,
    /// Issuers whose tokens act as one of our users.
    #[serde(default)]
    pub trusted_issuers: Vec<toml::Value>,
    /// Age at which a trusted issuer's keys are fetched again.
    pub jwks_refresh_interval: ConfigDuration,
    /// Age at which keys that cannot be fetched again expire.
    pub jwks_max_age: ConfigDuration,
}
