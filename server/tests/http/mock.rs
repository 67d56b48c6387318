//! An HTTP server on loopback that stands in for a token issuer or a telemetry collector.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;

/// What the server does with a request.
#[derive(Clone)]
pub(crate) enum Response {
    /// A status and a body.
    Plain(u16, String),
    /// 200 and this body, after 50 ms.
    Slow(String),
    /// 302 to this path.
    Redirect(&'static str),
    /// It keeps the connection open and sends nothing.
    Hang,
}

#[derive(Default)]
struct State {
    responses: Vec<(&'static str, Response)>,
    /// Paths and bodies.
    requests: Vec<(String, Vec<u8>)>,
    hanging: Vec<TcpStream>,
    is_dropped: bool,
}

pub(crate) struct Mock {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
    thread: Option<JoinHandle<()>>,
}

impl Mock {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(Mutex::new(State::default()));
        let shared = Arc::clone(&state);
        let thread = thread::spawn(move || {
            let sockets = listener.incoming().flatten();
            for socket in sockets.take_while(|_| !shared.lock().is_dropped) {
                serve(socket, &shared);
            }
        });
        Self {
            address,
            state,
            thread: Some(thread),
        }
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    /// From now on. A path without a response gets an empty 200.
    pub(crate) fn set(&self, path: &'static str, response: Response) {
        self.state.lock().responses.insert(0, (path, response));
    }

    /// The bodies of the requests for `path`.
    pub(crate) fn requests(&self, path: &str) -> Vec<Vec<u8>> {
        let state = self.state.lock();
        let requests = state.requests.iter().filter(|(asked, _)| asked == path);
        requests.map(|(_, body)| body.clone()).collect()
    }
}

impl Drop for Mock {
    fn drop(&mut self) {
        self.state.lock().is_dropped = true;
        // Wakes the thread.
        drop(TcpStream::connect(self.address));
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn serve(mut socket: TcpStream, state: &Mutex<State>) -> Option<()> {
    socket
        .set_read_timeout(Some(Duration::from_secs(10)))
        .ok()?;
    let mut reader = BufReader::new(&socket);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let path = head.first()?.split(' ').nth(1)?.to_owned();
    let length = head
        .iter()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body).ok()?;
    let response = {
        let mut state = state.lock();
        state.requests.push((path.clone(), body));
        let found = state.responses.iter().find(|(known, _)| *known == path);
        found.map(|(_, response)| response.clone())
    };
    let (status, more, body) = match response {
        None => (200, String::new(), String::new()),
        Some(Response::Plain(status, body)) => (status, String::new(), body),
        Some(Response::Slow(body)) => {
            thread::sleep(Duration::from_millis(50));
            (200, String::new(), body)
        }
        Some(Response::Redirect(to)) => (302, format!("location: {to}\r\n"), String::new()),
        Some(Response::Hang) => {
            state.lock().hanging.push(socket);
            return None;
        }
    };
    let length = body.len();
    let text = format!(
        "HTTP/1.1 {status} Mock\r\nconnection: close\r\n\
         content-length: {length}\r\n{more}\r\n{body}"
    );
    socket.write_all(text.as_bytes()).ok()
}
