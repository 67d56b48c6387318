//! The sockets around the groups of the older peer. It is the last node of its roster, so all
//! others dial it and the ring ends there.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread;
use std::time::{Duration, Instant};

use biplane_wire::marks::Mark;
use biplane_wire::{
    Command, GroupId, HEADER_SIZE, Message, ReplicaFrame, ReplicaId, decode_replica, xxh3,
};
use serde_json::json;

use super::backup::{Backup, Seat};

const PAUSE: Duration = Duration::from_millis(20);
/// Time without a repaired prepare after which a gap is asked for.
const RETRY: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct State {
    pub(super) groups: BTreeMap<GroupId, Backup>,
    /// Frames of partitions are lost.
    pub(super) misses_partitions: bool,
    /// A link stands still for this long before each `StartView`.
    pub(super) start_view_delay: Duration,
    /// With this the peer sends node reports, as a Biplane release of that feature level does.
    reported_level: Option<u8>,
    reports: u64,
    links: BTreeMap<ReplicaId, TcpStream>,
    repaired_at: Option<Instant>,
}

/// Its threads end with it, and with their connections.
pub(super) struct OlderPeer(Arc<Mutex<State>>);

impl OlderPeer {
    pub(super) fn start(address: SocketAddr, replica_count: u8, state: State) -> Self {
        let listener = TcpListener::bind(address).unwrap();
        listener.set_nonblocking(true).unwrap();
        let peer = Self(Arc::new(Mutex::new(state)));
        let shared = Arc::downgrade(&peer.0);
        thread::spawn(move || {
            while let Some(state) = shared.upgrade() {
                while let Ok((socket, _)) = listener.accept() {
                    let shared = shared.clone();
                    thread::spawn(move || serve(socket, replica_count, &shared));
                }
                state.lock().unwrap().retry();
                thread::sleep(PAUSE);
            }
        });
        peer
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }
}

impl State {
    pub(super) fn reporting(level: u8) -> Self {
        Self {
            reported_level: Some(level),
            ..Self::default()
        }
    }

    fn retry(&mut self) {
        if self.repaired_at.is_none_or(|at| at.elapsed() >= RETRY) {
            self.repaired_at = Some(Instant::now());
            self.groups.values_mut().for_each(Backup::ask_for_gap);
            self.groups.values_mut().for_each(Backup::send_heartbeat);
            self.flush();
        }
    }

    fn on_message(&mut self, seat: Seat, from: ReplicaId, message: Message) {
        if message.command() == Command::RepairPrepare {
            self.repaired_at = Some(Instant::now());
        }
        let frame = decode_replica(message).expect("a valid frame");
        let group = frame.route().expect("a group");
        if group.is_metadata() || !self.misses_partitions {
            let backup = self
                .groups
                .entry(group)
                .or_insert_with(|| Backup::new(seat, group));
            backup.on_frame(from, &frame);
            self.flush();
        }
        if matches!(
            &frame,
            ReplicaFrame::Commit(_) | ReplicaFrame::RequestStateTransfer(_)
        ) {
            self.report(seat, from);
        }
    }

    fn report(&mut self, seat: Seat, to: ReplicaId) {
        let (Some(level), Some(link)) = (self.reported_level, self.links.get_mut(&to)) else {
            return;
        };
        self.reports += 1;
        let settings = json!({ "nodes": seat.replica_count });
        let report = json!({ "serial": self.reports, "knows_level": level, "settings": settings });
        let body = report.to_string().into_bytes();
        let mut header = Mark::Report.header(seat.cluster, seat.replica, xxh3(&body));
        header.set_artifact(1);
        let _ = link.write_all(&Message::sealed(header, &body).to_vec());
    }

    fn flush(&mut self) {
        for (to, message) in self
            .groups
            .values_mut()
            .flat_map(|backup| backup.out.drain(..))
        {
            if let Some(link) = self.links.get_mut(&to) {
                let _ = link.write_all(&message.to_vec());
            }
        }
    }
}

fn serve(mut socket: TcpStream, replica_count: u8, shared: &Weak<Mutex<State>>) -> Option<()> {
    socket.set_nonblocking(false).ok()?;
    socket.set_nodelay(true).ok()?;
    let hello = read(&mut socket).ok()?;
    let from = hello.generic().frame.replica();
    let seat = Seat {
        cluster: hello.generic().frame.cluster(),
        replica: ReplicaId(replica_count - 1),
        replica_count,
    };
    let link = socket.try_clone().ok()?;
    shared.upgrade()?.lock().ok()?.links.insert(from, link);
    loop {
        let message = read(&mut socket).ok()?;
        let state = shared.upgrade()?;
        if message.command() == Command::StartView {
            let delay = state.lock().ok()?.start_view_delay;
            thread::sleep(delay);
        }
        state.lock().ok()?.on_message(seat, from, message);
    }
}

fn read(socket: &mut TcpStream) -> io::Result<Message> {
    let mut frame = vec![0; HEADER_SIZE];
    socket.read_exact(&mut frame)?;
    let size = u32::from_le_bytes(frame[48..52].try_into().unwrap());
    frame.resize(size as usize, 0);
    socket.read_exact(&mut frame[HEADER_SIZE..])?;
    Ok(Message::from_bytes(&frame).expect("a frame"))
}
