//! The servers that the node itself asks, tried in the order of how well they answered of late.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use hickory_proto::op::{Edns, Message, Query, ResponseCode};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::cache::{Age, AnswerCache};
use shoal_world::entropy::Entropy;

/// Questions that are under way at once; further ones are answered from memory or not at all.
const MAX_ASKED: usize = 1000;
/// How long one server may take.
const PATIENCE: Duration = Duration::from_millis(1500);
/// How often the file with the servers is looked at.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Most servers that are asked about one name.
const MAX_SERVERS: usize = 3;
/// Failures that count against a server.
const MAX_FAILURES: u32 = 8;
/// Bytes of the largest datagram that crosses every network whole (DNS flag day 2020).
const PAYLOAD: u16 = 1232;
const PORT: u16 = 53;

/// Asks other servers.
pub struct Forwarder {
    resolv_conf: PathBuf,
    /// Addresses of this very server.
    own: Vec<IpAddr>,
    entropy: Arc<dyn Entropy>,
    servers: Mutex<Servers>,
    cache: Mutex<AnswerCache>,
    turns: Semaphore,
}

#[derive(Default)]
struct Servers {
    /// And how often each has failed since it last answered.
    all: Vec<(SocketAddr, u32)>,
    changed: Option<SystemTime>,
    looked: Option<Instant>,
}

impl Forwarder {
    /// Asks the servers that the file names.
    pub fn new(resolv_conf: PathBuf, own: Vec<IpAddr>, entropy: Arc<dyn Entropy>) -> Self {
        let turns = Semaphore::new(MAX_ASKED);
        Self { resolv_conf, own, entropy, servers: Mutex::default(), cache: Mutex::default(), turns }
    }

    /// What others say about a question that `request` leads to; `None` where nobody says anything, nor has lately.
    pub async fn ask(&self, question: &Query, request: &Message) -> Option<Message> {
        let signed = request.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok);
        let known = |age| self.cache.lock().get(question, signed, Instant::now(), age);
        if let Some(known) = known(Age::Fresh) {
            return Some(known);
        }
        let Ok(_turn) = self.turns.try_acquire() else { return known(Age::Any) };
        let mut last = None;
        for server in self.servers() {
            let said = timeout(PATIENCE, self.ask_one(server, question, signed)).await;
            let said = said.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            let is_well = |message: &Message| {
                matches!(message.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain)
            };
            let answered = said.as_ref().is_ok_and(is_well);
            self.note(server, answered);
            match said {
                Ok(message) if answered => {
                    self.cache.lock().put(question, signed, &message, Instant::now());
                    return Some(message);
                }
                Ok(message) => last = Some(message),
                Err(error) => tracing::debug!(%server, %error, "a name server does not answer"),
            }
        }
        known(Age::Any).or(last)
    }

    /// The servers, best first.
    fn servers(&self) -> Vec<SocketAddr> {
        let mut servers = self.servers.lock();
        if servers.looked.is_none_or(|looked| looked.elapsed() > LOOK_EVERY) {
            servers.looked = Some(Instant::now());
            let changed = std::fs::metadata(&self.resolv_conf).and_then(|file| file.modified()).ok();
            if changed != servers.changed || servers.all.is_empty() {
                let text = std::fs::read_to_string(&self.resolv_conf).unwrap_or_default();
                let named = listed(&text).filter(|server| !self.own.contains(&server.ip()));
                servers.all = named.map(|server| (server, 0)).collect();
                servers.changed = changed;
            }
        }
        let mut all = servers.all.clone();
        all.sort_by_key(|(_, failures)| *failures);
        all.into_iter().map(|(server, _)| server).take(MAX_SERVERS).collect()
    }

    /// Servers with as many failures as are counted.
    pub fn dead(&self) -> Vec<IpAddr> {
        let servers = self.servers.lock();
        servers.all.iter().filter(|(_, failures)| *failures >= MAX_FAILURES).map(|(server, _)| server.ip()).collect()
    }

    fn note(&self, server: SocketAddr, answered: bool) {
        let mut servers = self.servers.lock();
        if let Some((_, failures)) = servers.all.iter_mut().find(|(one, _)| *one == server) {
            *failures = if answered { 0 } else { (*failures + 1).min(MAX_FAILURES) };
        }
    }

    /// From a port of its own, with a number that nobody can guess: whoever wants to answer in the server's place must see the
    /// question.
    async fn ask_one(&self, server: SocketAddr, question: &Query, signed: bool) -> io::Result<Message> {
        let mut id = [0; 2];
        self.entropy.fill(&mut id);
        let mut message = Message::query();
        message.metadata.id = u16::from_ne_bytes(id);
        message.metadata.recursion_desired = true;
        message.add_query(question.clone());
        let mut edns = Edns::new();
        edns.set_max_payload(PAYLOAD).set_dnssec_ok(signed);
        message.set_edns(edns);
        let bytes = message.to_vec().map_err(io::Error::other)?;
        let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind(SocketAddr::new(any, 0)).await?;
        socket.connect(server).await?;
        socket.send(&bytes).await?;
        let mut buffer = vec![0; usize::from(PAYLOAD) * 4];
        loop {
            let length = socket.recv(&mut buffer).await?;
            let Some(said) = fitting(buffer.get(..length).unwrap_or_default(), &message) else { continue };
            return if said.metadata.truncation { over_tcp(server, &bytes, &message).await } else { Ok(said) };
        }
    }
}

async fn over_tcp(server: SocketAddr, bytes: &[u8], asked: &Message) -> io::Result<Message> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], bytes].concat()).await?;
    let length = stream.read_u16().await?;
    let mut answer = vec![0; length.into()];
    stream.read_exact(&mut answer).await?;
    fitting(&answer, asked).ok_or_else(|| io::Error::other("an answer to another question"))
}

/// The answer, where it is one to this question.
fn fitting(bytes: &[u8], asked: &Message) -> Option<Message> {
    let said = Message::from_vec(bytes).ok()?;
    let same = |said: &Query, asked: &Query| said.name == asked.name && said.query_type == asked.query_type;
    let fits = said.metadata.id == asked.metadata.id
        && said.queries.len() == asked.queries.len()
        && said.queries.iter().zip(&asked.queries).all(|(said, asked)| same(said, asked));
    fits.then_some(said)
}

/// The servers of a `resolv.conf`.
fn listed(text: &str) -> impl Iterator<Item = SocketAddr> {
    let address = |line: &str| line.trim().strip_prefix("nameserver")?.trim().split('%').next()?.parse().ok();
    text.lines().filter_map(address).map(|ip: IpAddr| SocketAddr::new(ip, PORT))
}
