//! Servers and clients that run as threads in the network namespaces of real pods and nodes.
//!
//! Each request and its response contain a marker with the name of the flow. The response also has the client's address.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::sched::{CloneFlags, setns};

use crate::margin::scaled;
use crate::mesh::harness::{PATIENCE, holds, same, wait_until};

/// The TCP and UDP port of all servers.
pub const PORT: u16 = 8080;
/// Precedes the name of a flow, which a full stop ends.
pub const MARKER: &str = "PLAINTEXT-";
/// Padding that fills more than one packet, so that a wrong MTU shows.
pub const LARGE: usize = 1600;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(10);

/// One kind of traffic from one client to one address.
#[derive(Clone)]
pub struct Flow {
    pub name: String,
    /// The client's network namespace.
    pub from: PathBuf,
    pub to: SocketAddr,
    pub is_udp: bool,
    /// The `Host` header, by which the proxy routes.
    pub host: String,
    /// The client address that the server must see. `None` accepts any.
    pub source: Option<IpAddr>,
    pub padding: usize,
}

/// A thread that repeats a step until it is finished or dropped.
pub struct Background<T> {
    running: mpsc::Sender<()>,
    thread: JoinHandle<T>,
}

/// TCP connections that are in constant use.
pub struct Connections(Background<Vec<(Flow, TcpStream)>>);

impl Flow {
    pub fn tcp(name: &str, from: &Path, to: SocketAddr) -> Self {
        let name = name.to_owned();
        Self { name, from: from.to_owned(), to, is_udp: false, host: "none".into(), source: None, padding: LARGE }
    }

    pub fn over_udp(&self) -> Self {
        Self { name: format!("{}-udp", self.name), is_udp: true, padding: 0, ..self.clone() }
    }

    pub fn wait_open(&self) {
        wait_until(&self.name, PATIENCE, || self.attempt(ATTEMPT_TIMEOUT));
    }

    pub fn wait_closed(&self) {
        let what = format!("{} is closed", self.name);
        let is_closed = || same(self.attempt(ATTEMPT_TIMEOUT / 2).is_err(), true);
        wait_until(&what, PATIENCE, is_closed);
        holds(&what, ATTEMPT_TIMEOUT / 2, is_closed);
    }

    pub fn connect(&self, timeout: Duration) -> io::Result<TcpStream> {
        let stream = in_namespace(&self.from, || TcpStream::connect_timeout(&self.to, scaled(timeout)))?;
        stream.set_read_timeout(Some(scaled(timeout)))?;
        Ok(stream)
    }

    /// Sends one request from a new socket, and checks the response.
    fn attempt(&self, timeout: Duration) -> Result<(), String> {
        if self.is_udp {
            self.check(self.request_udp(timeout))
        } else {
            self.check(self.connect(timeout).and_then(|stream| self.request_http(&stream)))
        }
    }

    fn request_udp(&self, timeout: Duration) -> io::Result<String> {
        let any = if self.to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = in_namespace(&self.from, || UdpSocket::bind(any))?;
        socket.set_read_timeout(Some(scaled(timeout)))?;
        socket.connect(self.to)?;
        socket.send(self.payload().as_bytes())?;
        let mut buffer = [0; 2 * LARGE];
        let length = socket.recv(&mut buffer)?;
        Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
    }

    fn request_http(&self, mut stream: &TcpStream) -> io::Result<String> {
        let request = format!("GET {} HTTP/1.1\r\nHost: {}\r\n\r\n", self.payload(), self.host);
        stream.write_all(request.as_bytes())?;
        let mut reader = BufReader::new(stream);
        let status = read_head(&mut reader)?;
        if !status.contains(" 200 ") {
            return Err(io::Error::other(status));
        }
        read_line(&mut reader)
    }

    fn check(&self, response: io::Result<String>) -> Result<(), String> {
        let response = response.map_err(|error| format!("{}: {error}", self.to))?;
        let client = response.strip_suffix(self.payload().as_str()).ok_or("the response is incomplete")?;
        self.source.map_or(Ok(()), |source| same(client, source.to_string().as_str()))
    }

    fn payload(&self) -> String {
        format!("/{MARKER}{}.{}", self.name, "x".repeat(self.padding))
    }
}

impl<T: Send + 'static> Background<T> {
    pub fn start(mut state: T, step: fn(&mut T)) -> Self {
        let (running, stopped) = mpsc::channel::<()>();
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(scaled(PAUSE)) == Err(RecvTimeoutError::Timeout) {
                step(&mut state);
            }
            state
        });
        Self { running, thread }
    }

    pub fn finish(self) -> T {
        drop(self.running);
        self.thread.join().expect("a background thread failed; see its message above")
    }
}

impl Connections {
    pub fn open(flows: &[Flow]) -> Self {
        let connect = |flow: &Flow| (flow.clone(), flow.connect(PATIENCE).expect(&flow.name));
        Self::keep_using(flows.iter().filter(|flow| !flow.is_udp).map(connect).collect())
    }

    /// Checks each connection now, and leaves them open.
    pub fn check_all(self) -> Self {
        Self::keep_using(self.0.finish())
    }

    /// Checks each connection, and closes them.
    pub fn assert_unbroken(self) {
        self.check_all().0.finish();
    }

    fn keep_using(all: Vec<(Flow, TcpStream)>) -> Self {
        all.iter().for_each(Self::exchange);
        Self(Background::start(all, |all| {
            all.rotate_left(1);
            Self::exchange(&all[0]);
        }))
    }

    fn exchange((flow, stream): &(Flow, TcpStream)) {
        assert_eq!(flow.check(flow.request_http(stream)), Ok(()), "the connection {} broke", flow.name);
    }
}

/// Sends the flows in turn, whether or not they get a response.
pub fn keep_sending(flows: Vec<Flow>) -> Background<Vec<Flow>> {
    Background::start(flows, |flows| {
        flows.rotate_left(1);
        let _ = flows[0].attempt(PAUSE);
    })
}

/// Waits for each flow. On a timeout, names all flows that fail.
pub fn wait_all_open(flows: &[Flow]) {
    let mut open = 0;
    let outcome = crate::wait::until(&"all flows are open", PATIENCE, || {
        open += flows[open..].iter().take_while(|flow| flow.attempt(ATTEMPT_TIMEOUT).is_ok()).count();
        same(open, flows.len())
    });
    if outcome.is_err() {
        let describe = |flow: &Flow| flow.attempt(ATTEMPT_TIMEOUT / 5).err().map(|why| format!("{}: {why}", flow.name));
        let failures: Vec<String> = flows.iter().filter_map(describe).collect();
        panic!("{} did not open; these flows fail now: {failures:#?}", flows[open].name);
    }
}

/// Serves HTTP and UDP until the test process exits.
pub fn serve(namespace: &Path, address: IpAddr) {
    let listener = in_namespace(namespace, || TcpListener::bind((address, PORT))).unwrap();
    let socket = in_namespace(namespace, || UdpSocket::bind((address, PORT))).unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || serve_http(&stream));
        }
    });
    thread::spawn(move || {
        let mut buffer = [0; 2 * LARGE];
        while let Ok((length, client)) = socket.recv_from(&mut buffer) {
            let response = format!("{}{}", client.ip(), String::from_utf8_lossy(&buffer[..length]));
            let _ = socket.send_to(response.as_bytes(), client);
        }
    });
}

/// Runs `job` on this thread in another network namespace. Its sockets stay there.
pub fn in_namespace<T>(namespace: &Path, job: impl FnOnce() -> T) -> T {
    let original = File::open("/proc/thread-self/ns/net").unwrap();
    setns(File::open(namespace).unwrap(), CloneFlags::CLONE_NEWNET).unwrap();
    let result = job();
    setns(original, CloneFlags::CLONE_NEWNET).unwrap();
    result
}

fn serve_http(mut stream: &TcpStream) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let request = read_head(&mut reader)?;
        let body = format!("{}{}\n", stream.peer_addr()?.ip(), request.split(' ').nth(1).unwrap_or_default());
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes())?;
    }
}

/// Returns the first line of an HTTP message, and skips its headers.
fn read_head(reader: &mut BufReader<&TcpStream>) -> io::Result<String> {
    let first = read_line(reader)?;
    while !read_line(reader)?.is_empty() {}
    Ok(first)
}

fn read_line(reader: &mut BufReader<&TcpStream>) -> io::Result<String> {
    reader.lines().next().unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
}
