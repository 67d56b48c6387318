//! TCP links between the replicas. Of each pair the lower id dials, and dials again after a loss.
//!
//! A replica listens on a free loopback port, and leaves its address in a folder that all can read.

use std::error::Error;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;
use std::{fs, thread};

use biplane_handshake::{Acceptor, Channel, Dialer, Identity, Keys, Then};
use biplane_wire::{
    Deframer, FRAME_SIZE_MAX_DEFAULT, HEADER_SIZE, Message, ReplicaFrame, ReplicaId, decode_replica,
};

/// Frames that may wait in one queue.
pub(crate) const QUEUE_FRAMES: usize = 1024;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const REDIAL_PAUSE: Duration = Duration::from_millis(100);

pub(crate) type Fallible<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// What wakes the replica's loop.
pub(crate) enum Event {
    Up(ReplicaId, Link),
    /// With the [`Link::id`], since a newer link to the peer may be up already.
    Down(ReplicaId, u64),
    /// With the [`Link::id`] too: a frame of an old link must not follow those of a new one.
    Frame(ReplicaId, u64, ReplicaFrame),
    /// A line of standard input; `None` at its end.
    Line(Option<String>),
}

/// The sending end of a connection. Dropping it closes the connection.
pub(crate) struct Link {
    pub(crate) id: u64,
    pub(crate) outbox: SyncSender<Message>,
}

#[derive(Clone)]
pub(crate) struct Links {
    pub(crate) identity: Identity,
    pub(crate) keys: Keys,
    pub(crate) events: SyncSender<Event>,
}

impl Links {
    pub(crate) fn start(self, folder: &Path) -> Fallible {
        let own = self.identity.replica.0;
        let address_file = |id: u8| folder.join(format!("{id}.address"));
        let listener = TcpListener::bind("127.0.0.1:0")?;
        fs::write(address_file(own), listener.local_addr()?.to_string())?;
        for peer in own + 1..self.identity.replica_count {
            let links = self.clone();
            let file = address_file(peer);
            thread::spawn(move || {
                loop {
                    if let Ok(socket) = fs::read_to_string(&file).and_then(TcpStream::connect) {
                        links.serve(socket, Some(ReplicaId(peer)));
                    }
                    thread::sleep(REDIAL_PAUSE);
                }
            });
        }
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let links = self.clone();
                thread::spawn(move || links.serve(socket, None));
            }
        });
        Ok(())
    }

    fn serve(&self, socket: TcpStream, dialed: Option<ReplicaId>) {
        let peer = self.shake_hands(&socket, dialed);
        if let Err(error) = peer.and_then(|peer| self.carry(peer, &socket)) {
            eprintln!("a link ended: {error}");
        }
    }

    fn shake_hands(
        &self,
        mut socket: &TcpStream,
        dialed: Option<ReplicaId>,
    ) -> Fallible<ReplicaId> {
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        let keys = Some(self.keys.clone());
        let mut action = match dialed {
            Some(peer) => {
                Dialer::new(self.identity, peer, keys, Channel::Plaintext, random())?.start()
            }
            None => Acceptor::new(self.identity, keys, Channel::Plaintext, random())?.start(),
        };
        loop {
            if let Some(frame) = action.send {
                socket.write_all(&frame)?;
            }
            match action.then {
                Then::Read(machine) => {
                    let mut frame = [0; HEADER_SIZE];
                    socket.read_exact(&mut frame)?;
                    action = machine.step(&frame);
                }
                Then::Established(established) => return Ok(established.peer()),
                Then::Close(reason) => return Err(reason.to_string().into()),
            }
        }
    }

    fn carry(&self, peer: ReplicaId, socket: &TcpStream) -> Fallible {
        socket.set_read_timeout(None)?;
        let (outbox, queue) = sync_channel::<Message>(QUEUE_FRAMES);
        let mut writer = socket.try_clone()?;
        thread::spawn(move || {
            let _ = queue
                .iter()
                .try_for_each(|frame| writer.write_all(&frame.to_vec()));
            writer.shutdown(Shutdown::Both)
        });
        let id = u64::from_le_bytes(random());
        self.events.send(Event::Up(peer, Link { id, outbox }))?;
        let end = self.receive(peer, id, socket);
        self.events.send(Event::Down(peer, id))?;
        end
    }

    fn receive(&self, peer: ReplicaId, id: u64, mut socket: &TcpStream) -> Fallible {
        let mut deframer = Deframer::new(FRAME_SIZE_MAX_DEFAULT);
        while let count @ 1.. = socket.read(deframer.read_slice())? {
            deframer.advance(count);
            while let Some(message) = deframer.next()? {
                self.events
                    .send(Event::Frame(peer, id, decode_replica(message)?))?;
            }
        }
        Ok(())
    }
}

pub(crate) fn random<const BYTES: usize>() -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    getrandom::fill(&mut bytes).expect("the system has a random generator");
    bytes
}
