//! Stateless resets (RFC 9000 section 10.3): how a node tells the clients of its previous process
//! that their connections are gone. No kernel does that after a kill, and without it a client waits
//! for its idle timeout.
//!
//! A client accepts a reset only if it is made with the key of the process that it connected to, so
//! the key is stored in the data folder. Nodes do not share it: an observer of a connection's
//! packets could otherwise get its reset from another node.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quinn::{ConnectionId, ConnectionIdGenerator, EndpointConfig};
use ring::hmac;
use tracing::warn;
use zeroize::Zeroizing;

const KEY_FILE: &str = "quic-reset.key";
const ID_LENGTH: usize = 8;

type Secret = Zeroizing<[u8; 32]>;

/// The endpoint of the node whose data is in `folder`.
pub(super) fn endpoint(folder: &Path) -> EndpointConfig {
    let path = folder.join(KEY_FILE);
    let secret = match read(&path).map_or_else(|| create(&path), Ok) {
        Ok(secret) => secret,
        Err(error) => {
            let path = path.display();
            warn!(%path, %error, "no lasting key: after a kill, QUIC clients wait for a timeout");
            return EndpointConfig::default();
        }
    };
    let mut endpoint = EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &*secret)));
    // All clients ask at once after a restart, and one that gets no answer asks ever more rarely.
    // A reset is smaller than the packet that it answers, so it amplifies nothing.
    endpoint
        .min_reset_interval(Duration::ZERO)
        .cid_generator(|| Box::new(RandomIds));
    endpoint
}

/// Reads the key. Returns `None` also if a power cut has left the unsynced file short or zeroed.
fn read(path: &Path) -> Option<Secret> {
    let mut secret = Secret::default();
    File::open(path).ok()?.read_exact(&mut *secret).ok()?;
    secret.iter().any(|byte| *byte != 0).then_some(secret)
}

/// Creates the key without a sync: a lost key costs clients one timeout, which is not worth a
/// slower boot.
fn create(path: &Path) -> io::Result<Secret> {
    let mut secret = Secret::default();
    getrandom::fill(&mut *secret).map_err(io::Error::other)?;
    // A file that exists would keep its mode.
    let _ = fs::remove_file(path);
    let mut options = File::options();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(&*secret)?;
    Ok(secret)
}

/// Connection ids that stay valid across restarts. Those of quinn are signed with a key of the
/// process, and a packet with a wrong signature gets no reset.
struct RandomIds;

impl ConnectionIdGenerator for RandomIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut id = [0; ID_LENGTH];
        getrandom::fill(&mut id).expect("the boot has drawn randomness");
        ConnectionId::new(&id)
    }

    fn cid_len(&self) -> usize {
        ID_LENGTH
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
