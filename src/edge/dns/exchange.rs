//! One query to one upstream server: UDP with retransmission, then TCP if the response is truncated.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hickory_proto::op::{Edns, Header, Message, MessageType, Query, ResponseCode};
use hickory_proto::serialize::binary::BinDecodable as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::decode;
use shoal_model::IpFamily;

/// How long to wait for a UDP response before the query is sent again.
const RETRANSMIT_INTERVAL: Duration = Duration::from_secs(1);
/// How long the TCP query after a truncated response may take.
const TCP_TIMEOUT: Duration = Duration::from_secs(2);
/// The announced UDP buffer: the largest datagram that crosses common networks unfragmented (DNS flag day 2020).
const UDP_PAYLOAD_BYTES: u16 = 1232;
/// The actual UDP buffer, for servers that ignore the announced one.
const RECEIVE_BUFFER_BYTES: usize = 4096;

/// A query to forward, with the client's flags that affect the response.
#[derive(Debug, Clone)]
pub struct UpstreamQuery {
    /// The name and type.
    pub question: Query,
    /// The DO flag: include DNSSEC records.
    pub dnssec_ok: bool,
    /// The CD flag: do not validate.
    pub checking_disabled: bool,
}

impl UpstreamQuery {
    /// `question` with the flags of the client's `request`.
    pub fn new(question: Query, request: &Message) -> Self {
        let dnssec_ok = request.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok);
        Self { question, dnssec_ok, checking_disabled: request.metadata.checking_disabled }
    }

    /// The message to send. `id` must be unpredictable.
    pub fn to_message(&self, id: u16) -> Message {
        let mut message = Message::query();
        message.metadata.id = id;
        message.metadata.recursion_desired = true;
        message.metadata.authentic_data = true;
        message.metadata.checking_disabled = self.checking_disabled;
        message.add_query(self.question.clone());
        let mut edns = Edns::new();
        edns.set_max_payload(UDP_PAYLOAD_BYTES).set_dnssec_ok(self.dnssec_ok);
        message.set_edns(edns);
        message
    }
}

/// Sends `query` from a new random port until a response arrives. The caller sets the deadline.
pub async fn exchange(server: SocketAddr, mut query: Message) -> io::Result<Message> {
    let socket = UdpSocket::bind(SocketAddr::new(IpFamily::of(server.ip()).unspecified(), 0)).await?;
    socket.connect(server).await?;
    let mut response = over_udp(&socket, &query).await?;
    // Some home routers reject queries with EDNS (RFC 6891, section 7).
    if matches!(response.metadata.response_code, ResponseCode::FormErr | ResponseCode::NotImp) {
        query.edns = None;
        query.metadata.id = query.metadata.id.wrapping_add(1);
        response = over_udp(&socket, &query).await?;
    }
    if !response.metadata.truncation {
        return Ok(response);
    }
    // If TCP is blocked, the records that did fit are better than none.
    match timeout(TCP_TIMEOUT, over_tcp(server, &query)).await {
        Ok(Ok(complete)) => Ok(complete),
        _ if response.answers.is_empty() => Err(io::Error::other("the response is truncated and TCP failed")),
        _ => Ok(response),
    }
}

async fn over_udp(socket: &UdpSocket, query: &Message) -> io::Result<Message> {
    let bytes = query.to_vec().map_err(io::Error::other)?;
    loop {
        socket.send(&bytes).await?;
        if let Ok(received) = timeout(RETRANSMIT_INTERVAL, receive(socket, query)).await {
            return received;
        }
    }
}

async fn receive(socket: &UdpSocket, query: &Message) -> io::Result<Message> {
    let mut buffer = vec![0; RECEIVE_BUFFER_BYTES];
    loop {
        let length = socket.recv(&mut buffer).await?;
        let bytes = buffer.get(..length).unwrap_or_default();
        if let Some(response) = decode_response(bytes, query).or_else(|| decode_header_only(bytes, query)) {
            return Ok(response);
        }
    }
}

async fn over_tcp(server: SocketAddr, query: &Message) -> io::Result<Message> {
    let bytes = query.to_vec().map_err(io::Error::other)?;
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&[&length.to_be_bytes()[..], &bytes].concat()).await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    decode_response(&response, query).ok_or_else(|| io::Error::other("the response does not match the query"))
}

/// The response in `bytes`, if it belongs to `query`.
fn decode_response(bytes: &[u8], query: &Message) -> Option<Message> {
    let response = decode::decode_response(bytes)?;
    let is_response = response.metadata.message_type == MessageType::Response;
    (is_response && response.metadata.id == query.metadata.id && response.queries == query.queries).then_some(response)
}

/// A response that is cut inside a record, or an error that does not repeat the question. Its records are not used.
fn decode_header_only(bytes: &[u8], query: &Message) -> Option<Message> {
    let metadata = Header::from_bytes(bytes).ok()?.metadata;
    let is_error = !matches!(metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain);
    let is_response = metadata.message_type == MessageType::Response && metadata.id == query.metadata.id;
    let mut response = Message::response(metadata.id, metadata.op_code);
    response.metadata = metadata;
    (is_response && (is_error || metadata.truncation)).then_some(response)
}
