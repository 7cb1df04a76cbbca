//! The DNS server at its sockets. An input is a query, the upstream server's datagram and the upstream server's TCP stream.

use std::net::SocketAddr;
use std::sync::{LazyLock, Mutex};

use shoal_edge::dns::{self, DnsSockets};
use shoal_edge::sockets::SocketSet;
use shoal_fuzz::peer::{Peer, contains};
use shoal_fuzz::{block_on, sandbox, split};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};

use super::{HOST, MESSAGES, SEPARATOR, dns_server};

const PORT: u16 = 10_053;
/// Response headers without records.
const TRUNCATED: &[u8] = b"\0\0\x83\x80\0\0\0\0\0\0\0\0";
const SERVER_FAILURE: &[u8] = b"\0\0\x81\x82\0\0\0\0\0\0\0\0";

/// The upstream server's parts of the current input.
static UPSTREAM: Mutex<Vec<u8>> = Mutex::new(Vec::new());

/// How the client sends its query.
#[derive(Clone, Copy)]
pub enum Transport {
    Udp,
    Tcp,
}

/// Queries for cluster names, and forwarded ones.
pub fn seeds(transport: Transport) -> Vec<Vec<u8>> {
    MESSAGES[..3].iter().map(|query| frame(transport, query)).chain(forwarded(transport)).collect()
}

/// Runs one input against a new server, because a cached response would hide that of the input.
pub fn query(transport: Transport, bytes: &[u8]) {
    static SOCKETS: LazyLock<SocketSet> = LazyLock::new(|| block_on(start()));
    let sockets = LazyLock::force(&SOCKETS);
    let (query, upstream) = split(bytes, SEPARATOR);
    *UPSTREAM.lock().expect("a panic aborts") = upstream.to_vec();
    let is_seed = forwarded(transport).iter().any(|seed| seed.as_slice() == bytes);
    let peer = if is_seed { Peer::at(PORT).patient() } else { Peer::at(PORT) };
    let client = async {
        match transport {
            Transport::Udp => peer.udp(query).await,
            Transport::Tcp => peer.tcp(query).await,
        }
    };
    let reply = block_on(async {
        let sockets = DnsSockets::from_set(sockets).expect("the sockets are duplicated");
        tokio::select! {
            result = dns::fuzz::serve(dns_server(&resolv_conf()), sockets) => panic!("the server stopped: {result:?}"),
            reply = client => reply,
        }
    });
    assert!(!is_seed || contains(&reply, &[192, 0, 2, 1]), "the upstream record is missing: {reply:?}");
}

/// Inputs that the upstream server answers over UDP, and over TCP.
fn forwarded(transport: Transport) -> [Vec<u8>; 2] {
    let (query, response) = split(MESSAGES[3], SEPARATOR);
    let (query, mut response) = (frame(transport, query), response.to_vec());
    response[..2].fill(0);
    let over_tcp = [query.clone(), TRUNCATED.to_vec(), frame(Transport::Tcp, &response)];
    [[query, response].join(SEPARATOR), over_tcp.join(SEPARATOR)]
}

fn frame(transport: Transport, message: &[u8]) -> Vec<u8> {
    match transport {
        Transport::Udp => message.to_vec(),
        Transport::Tcp => [&(message.len() as u16).to_be_bytes()[..], message].concat(),
    }
}

fn resolv_conf() -> String {
    format!("{}/resolv.conf", sandbox::SCRATCH)
}

/// Starts the upstream server, and binds the sockets of the server under test.
async fn start() -> SocketSet {
    let upstream = DnsSockets::at(SocketAddr::from((HOST, 53))).await.expect("the port is free");
    let DnsSockets { datagrams, connections, address } = upstream;
    std::fs::write(resolv_conf(), format!("nameserver {}", address.ip())).expect("the tmpfs is writable");
    tokio::spawn(answer_datagrams(datagrams));
    tokio::spawn(async move {
        while let Ok((stream, _)) = connections.accept().await {
            tokio::spawn(answer_connection(stream));
        }
    });
    let bound = DnsSockets::at(SocketAddr::from((HOST, PORT))).await.and_then(DnsSockets::into_parts);
    let sockets = SocketSet::default();
    sockets.extend(bound.expect("the port is free"));
    sockets
}

async fn answer_datagrams(socket: UdpSocket) {
    let mut id = [0u8; 2];
    while let Ok((_, client)) = socket.recv_from(&mut id).await {
        let upstream = UPSTREAM.lock().expect("a panic aborts").clone();
        // If the server ignores the first response, the second ends its wait.
        for response in [split(&upstream, SEPARATOR).0, SERVER_FAILURE] {
            let _ = socket.send_to(&with_id(response, 0, id), client).await;
        }
    }
}

async fn answer_connection(mut stream: TcpStream) -> std::io::Result<u64> {
    let [_, _, high, low] = stream.read_u32().await?.to_be_bytes();
    let upstream = UPSTREAM.lock().expect("a panic aborts").clone();
    stream.write_all(&with_id(split(&upstream, SEPARATOR).1, 2, [high, low])).await?;
    stream.shutdown().await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
}

/// Applies the query's ID by XOR, so that a response matches if its ID in the input is zero.
fn with_id(response: &[u8], offset: usize, id: [u8; 2]) -> Vec<u8> {
    let mut response = response.to_vec();
    response.iter_mut().skip(offset).zip(id).for_each(|(byte, mask)| *byte ^= mask);
    response
}
