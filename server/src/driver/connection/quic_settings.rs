//! Translates the `quic.*` keys into quinn's settings.
//!
//! Received data stays in this process's memory until it is read, up to the size of the window. So
//! the configured windows are upper bounds: a connection starts small, and gets more as the memory
//! budget allows.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quinn::{EndpointConfig, MtuDiscoveryConfig, ServerConfig, TransportConfig, VarInt};

use super::quic_reset;
use crate::config::{Config, ConfigDuration};
use crate::core::Shares;
use crate::driver::limits::ANONYMOUS_REQUEST_MAX;
use crate::driver::net::tls::{self, TlsError};

/// Streams that a connection may have open, whatever is configured. They are served one at a time,
/// and each needs its part of the window.
const STREAMS_MAX: usize = 16;
/// Window that a connection leases for each stream that it may open.
const STREAM_BUFFER: usize = 256 << 10;
/// The whole window of a client with a round trip below [`NEAR`]. The official client frees its
/// send window of 100,000 bytes only by whole writes. If one write could fill it, a delayed ACK for
/// the last packet would stop the client for 25 ms.
const NEAR_WINDOW: usize = 80 << 10;
const NEAR: Duration = Duration::from_millis(1);
/// Largest datagram on Ethernet with IPv6 and with IPv4, and the largest of all.
const ETHERNET_V6: u16 = 1452;
const ETHERNET_V4: u16 = 1472;
const DATAGRAM_MAX: u16 = 65_507;
/// Datagrams that quinn hands to the kernel as one, which must fit the largest.
const SEGMENTS: u16 = 10;
/// New connections that wait for the accept loop, and the bytes that each and all may send ahead.
const INCOMING_MAX: usize = 1024;
const INCOMING_BYTES: (u64, u64) = (16 << 10, 1 << 20);
/// QUIC counts in milliseconds, and a timer must not overflow the clock.
const TIMER_RANGE: (Duration, Duration) = (Duration::from_millis(1), Duration::from_secs(1 << 30));

/// What a connection may have unread, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Windows {
    /// From its start.
    pub(crate) first: usize,
    /// After a login, with a lease on the difference.
    pub(crate) leased: usize,
    /// While it receives a request whose memory is admitted.
    pub(crate) max: usize,
    /// Streams that it may open with the lease; one without.
    pub(crate) streams: usize,
    /// The receive window of each stream.
    stream: usize,
}

impl Windows {
    fn new(config: &Config) -> Self {
        let section = &config.quic;
        let max = section.receive_window.as_usize().max(1);
        let streams = usize::try_from(section.max_concurrent_bidi_streams).unwrap_or(usize::MAX);
        let streams = streams.min(STREAMS_MAX).min(max / 2).max(1);
        let leased = max.min(streams * STREAM_BUFFER);
        // Streams that wait for their turn must leave the one that is read more than an eighth of
        // the window: quinn returns credit in no smaller steps.
        let stream_max = match streams {
            1 => max,
            _ => leased * 3 / 4 / streams,
        };
        Self {
            first: max.min(ANONYMOUS_REQUEST_MAX),
            leased,
            max,
            streams,
            stream: section.stream_receive_window.as_usize().min(stream_max),
        }
    }

    /// The windows of a connection with this round trip.
    pub(crate) fn at(self, round_trip: Duration) -> Self {
        if round_trip >= NEAR || self.streams > 1 {
            return self;
        }
        let leased = self.leased.min(NEAR_WINDOW);
        Self {
            leased,
            max: leased,
            ..self
        }
    }
}

/// What an endpoint is made of.
pub(super) struct Settings {
    pub(super) endpoint: EndpointConfig,
    pub(super) server: ServerConfig,
    pub(super) windows: Windows,
}

impl Settings {
    pub(super) fn new(config: &Config, shares: Shares, folder: &Path) -> Result<Self, TlsError> {
        let windows = Windows::new(config);
        let mtu = u16::try_from(config.quic.initial_mtu.0).unwrap_or(u16::MAX);
        let mtu = mtu.min(DATAGRAM_MAX);
        let mut discovery = MtuDiscoveryConfig::default();
        discovery.upper_bound(mtu.max(ETHERNET_V6));
        // quinn keeps a copy of what is in flight; with a window of zero no reply would leave.
        let send_window = config.quic.send_window.0.min(shares.replies as u64 / 16);
        let idle = timer(config.quic.max_idle_timeout);
        let number = |bytes: usize| VarInt::try_from(bytes).unwrap_or(VarInt::MAX);
        let mut transport = TransportConfig::default();
        transport
            .max_concurrent_bidi_streams(number(1))
            .max_concurrent_uni_streams(number(0))
            .datagram_receive_buffer_size(None)
            .receive_window(number(windows.first))
            .stream_receive_window(number(windows.stream))
            .send_window(send_window.max(mtu.into()))
            .initial_mtu(mtu)
            .mtu_discovery_config(Some(discovery))
            .enable_segmentation_offload(mtu <= DATAGRAM_MAX / SEGMENTS)
            .keep_alive_interval(timer(config.quic.keep_alive_interval))
            .max_idle_timeout(idle.and_then(|idle| idle.try_into().ok()));

        let crypto = tls::quic_server(&config.quic.certificate)?;
        let mut server = ServerConfig::with_crypto(Arc::new(crypto));
        server
            .transport_config(Arc::new(transport))
            .max_incoming(INCOMING_MAX)
            .incoming_buffer_size(INCOMING_BYTES.0)
            .incoming_buffer_size_total(INCOMING_BYTES.1);
        let mut endpoint = quic_reset::endpoint(folder);
        endpoint
            .max_udp_payload_size(mtu.max(ETHERNET_V4))
            .expect("a size between those of Ethernet and UDP");
        Ok(Self {
            endpoint,
            server,
            windows,
        })
    }
}

fn timer(ConfigDuration(duration): ConfigDuration) -> Option<Duration> {
    (!duration.is_zero()).then(|| duration.clamp(TIMER_RANGE.0, TIMER_RANGE.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_stay_within_the_keys_and_leave_capacity_for_every_stream() {
        let of = |keys: &str| {
            let it = Windows::new(&Config::parse(&format!("[quic]\n{keys}")).unwrap());
            (it.first, it.leased, it.max, it.streams, it.stream)
        };
        let (first, all) = (16 << 10, 64 << 20);
        assert_eq!(of(""), (first, 256 << 10, all, 1, all));
        let many = "max_concurrent_bidi_streams = 4294967295\n";
        assert_eq!(of(many), (first, 4 << 20, all, 16, 192 << 10));
        let small = "receive_window = '1600'\nstream_receive_window = '1000'\n";
        assert_eq!(of(small), (1600, 1600, 1600, 1, 1000));
        assert_eq!(of(&format!("{many}{small}")), (1600, 1600, 1600, 16, 75));
    }

    #[test]
    fn one_write_of_a_near_client_cannot_fill_its_send_window() {
        let windows = Windows::new(&Config::parse("").unwrap());
        assert_eq!(windows.at(NEAR), windows);
        let near = windows.at(NEAR / 2);
        assert!(near.first <= near.leased && near.leased == near.max && near.max < 90_000);
    }
}
