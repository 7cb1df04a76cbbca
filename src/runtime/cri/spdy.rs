//! A SPDY/3.1 client for the streaming server of a CRI runtime (`v4.channel.k8s.io`).
//!
//! The servers of containerd and CRI-O also speak WebSocket, but only in versions that cannot close standard input. Like
//! them, this client has no flow control.

use std::io;

use flate2::{Compress, Compression, FlushCompress};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// The first half of a control frame's first word: the control bit and the version.
const CONTROL: u32 = 0x8003_0000;
const SYN_STREAM: u32 = CONTROL | 1;
const SYN_REPLY: u32 = CONTROL | 2;
const RST_STREAM: u32 = CONTROL | 3;
/// The flag of a stream's last frame.
const FIN: u8 = 1;
/// The limit for the HTTP response to the upgrade.
const MAX_HEAD_BYTES: u64 = 16 << 10;
/// Room for the compressed headers of one stream.
const HEADER_BLOCK_BYTES: usize = 128;

/// The values are the stream IDs, which a client must open in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemoteStream {
    Error = 1,
    Stdin = 3,
    Stdout = 5,
    Stderr = 7,
    Resize = 9,
}

/// Data of a stream, or its end.
pub struct StreamData {
    pub stream_id: u32,
    pub bytes: Vec<u8>,
    pub is_last: bool,
}

pub struct SpdyReceiver(BufReader<OwnedReadHalf>);

pub struct SpdySender(OwnedWriteHalf);

/// Connects to the URL that `Exec` or `Attach` has returned. The server starts the command when all streams are open.
pub async fn connect(url: &str, streams: &[RemoteStream]) -> io::Result<(SpdySender, SpdyReceiver)> {
    let Some((authority, path)) = url.strip_prefix("http://").and_then(|rest| rest.split_once('/')) else {
        return Err(io::Error::other("the URL is not plain HTTP; turn off TLS for the runtime's streaming server"));
    };
    let connection = TcpStream::connect(authority).await?;
    connection.set_nodelay(true)?;
    let (reader, writer) = connection.into_split();
    let mut sender = SpdySender(writer);
    let mut receiver = SpdyReceiver(BufReader::new(reader));
    let request = format!(
        "POST /{path} HTTP/1.1\r\nHost: {authority}\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\
         X-Stream-Protocol-Version: v4.channel.k8s.io\r\nContent-Length: 0\r\n\r\n"
    );
    sender.0.write_all(request.as_bytes()).await?;
    receiver.read_upgrade().await?;
    let mut compressor = Compress::new(Compression::none(), true);
    for stream in streams {
        sender.write_frame(SYN_STREAM, 0, &syn_stream(*stream, &mut compressor)?).await?;
        // The server drops data for a stream that it has not replied to.
        loop {
            match receiver.read_frame().await? {
                (SYN_REPLY, ..) => break,
                (RST_STREAM, ..) => return Err(io::Error::other("the streaming server refused a stream")),
                _ => {}
            }
        }
    }
    Ok((sender, receiver))
}

impl SpdySender {
    pub async fn send(&mut self, stream: RemoteStream, bytes: &[u8]) -> io::Result<()> {
        self.write_frame(stream as u32, 0, bytes).await
    }

    pub async fn close(&mut self, stream: RemoteStream) -> io::Result<()> {
        self.write_frame(stream as u32, FIN, &[]).await
    }

    /// `payload` is shorter than 16 MiB.
    async fn write_frame(&mut self, first_word: u32, flags: u8, payload: &[u8]) -> io::Result<()> {
        let second_word = (u32::from(flags) << 24) | payload.len() as u32;
        self.0.write_all(&[first_word.to_be_bytes().as_slice(), &second_word.to_be_bytes(), payload].concat()).await
    }
}

impl SpdyReceiver {
    /// Returns when [`Self::receive`] has something to read. Cancel-safe.
    pub async fn readable(&mut self) {
        // `receive` reports the error.
        let _ = self.0.fill_buf().await;
    }

    pub async fn receive(&mut self) -> io::Result<StreamData> {
        loop {
            let (first_word, flags, bytes) = self.read_frame().await?;
            match (first_word, bytes.first_chunk()) {
                (RST_STREAM, Some(id)) => {
                    return Ok(StreamData { stream_id: u32::from_be_bytes(*id), bytes: Vec::new(), is_last: true });
                }
                (CONTROL.., _) => {}
                (stream_id, _) => return Ok(StreamData { stream_id, bytes, is_last: flags & FIN != 0 }),
            }
        }
    }

    async fn read_frame(&mut self) -> io::Result<(u32, u8, Vec<u8>)> {
        let first_word = self.0.read_u32().await?;
        let second_word = self.0.read_u32().await?;
        let mut payload = vec![0; (second_word & 0x00ff_ffff) as usize];
        self.0.read_exact(&mut payload).await?;
        Ok((first_word, (second_word >> 24) as u8, payload))
    }

    async fn read_upgrade(&mut self) -> io::Result<()> {
        let mut head = String::new();
        let mut limited = (&mut self.0).take(MAX_HEAD_BYTES);
        while limited.read_line(&mut head).await? > "\r\n".len() {}
        let status = head.lines().next().unwrap_or_default();
        if status.split(' ').nth(1) == Some("101") {
            return Ok(());
        }
        Err(io::Error::other(format!("the streaming server responded with {status:?}")))
    }
}

/// The stream's ID, no associated stream, priority 0, and the header `streamtype`. SPDY's zlib dictionary is optional for
/// the sender.
fn syn_stream(stream: RemoteStream, compressor: &mut Compress) -> io::Result<Vec<u8>> {
    let mut headers = 1_u32.to_be_bytes().to_vec();
    for text in ["streamtype", stream.name()] {
        headers.extend((text.len() as u32).to_be_bytes());
        headers.extend(text.bytes());
    }
    let mut payload = Vec::with_capacity(HEADER_BLOCK_BYTES);
    payload.extend((stream as u32).to_be_bytes());
    payload.extend([0; 6]);
    compressor.compress_vec(&headers, &mut payload, FlushCompress::Sync)?;
    Ok(payload)
}

impl RemoteStream {
    fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Stdin => "stdin",
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
            Self::Resize => "resize",
        }
    }
}
