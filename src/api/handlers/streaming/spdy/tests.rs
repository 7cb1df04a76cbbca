//! The server against a client of the test's own, over a pipe.

use flate2::{Compress, Compression, FlushCompress};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

use super::frame::{self, FrameHead};
use super::headers::{HeaderDecoder, HeaderEncoder, Headers};
use super::*;
use shoal_world::entropy::{Entropy as _, SeededEntropy};

struct Client {
    pipe: DuplexStream,
    compress: Compress,
    decoder: HeaderDecoder,
}

impl Client {
    fn new(pipe: DuplexStream) -> Self {
        let mut compress = Compress::new(Compression::default(), true);
        compress.set_dictionary(&headers::DICTIONARY).unwrap();
        Self { pipe, compress, decoder: HeaderDecoder::new() }
    }

    async fn open(&mut self, id: u32, headers: &[(&str, &str)]) {
        let mut plain = u32::try_from(headers.len()).unwrap().to_be_bytes().to_vec();
        for text in headers.iter().flat_map(|(name, value)| [name, value]) {
            plain.extend(u32::try_from(text.len()).unwrap().to_be_bytes());
            plain.extend(text.bytes());
        }
        let mut block = Vec::with_capacity(plain.len() + 100);
        self.compress.compress_vec(&plain, &mut block, FlushCompress::Sync).unwrap();
        let frame = frame::control(frame::SYN_STREAM, &[&id.to_be_bytes(), &[0; 6], &block]);
        self.pipe.write_all(&frame).await.unwrap();
    }

    async fn send(&mut self, id: u32, text: &str, fin: bool) {
        self.pipe.write_all(&frame::data(id, fin, text.len())).await.unwrap();
        self.pipe.write_all(text.as_bytes()).await.unwrap();
    }

    async fn frame(&mut self) -> (FrameHead, Vec<u8>) {
        let mut head = [0; 8];
        self.pipe.read_exact(&mut head).await.unwrap();
        let head = frame::head(head).unwrap();
        let (FrameHead::Data { length, .. } | FrameHead::Control { length, .. }) = head;
        let mut payload = vec![0; length];
        self.pipe.read_exact(&mut payload).await.unwrap();
        (head, payload)
    }

    async fn accepted(&mut self) -> u32 {
        let (head, payload) = self.frame().await;
        assert!(matches!(head, FrameHead::Control { kind: frame::SYN_REPLY, .. }), "{head:?}");
        assert_eq!(self.decoder.read(payload.get(4..).unwrap()).unwrap(), Headers::new());
        frame::number(&payload, 0).unwrap()
    }
}

/// Says everything that is heard on each stream, behind its name.
async fn echo(mut opened: mpsc::Receiver<Stream>) {
    while let Some(mut stream) = opened.recv().await {
        let name = stream.headers.get("streamtype").cloned().unwrap_or_default();
        // A client may give a stream up at any time.
        let _ = stream.output.write_all(name.as_bytes()).await;
        let _ = tokio::io::copy(&mut stream.input, &mut stream.output).await;
        let _ = stream.output.shutdown().await;
    }
}

#[tokio::test]
async fn streams_carry_bytes_and_their_ends_both_ways() {
    let (ours, theirs) = tokio::io::duplex(1 << 20);
    let server = tokio::spawn(async move { serve(theirs, echo).await });
    let mut client = Client::new(ours);
    for (id, name) in [(1, "data"), (3, "error")] {
        client.open(id, &[("StreamType", name), ("port", "80")]).await;
        assert_eq!(client.accepted().await, id);
        client.send(id, " one", false).await;
        client.send(id, " two", true).await;
        let mut said = Vec::new();
        loop {
            let (head, payload) = client.frame().await;
            said.extend(payload);
            let FrameHead::Data { stream, fin, .. } = head else { panic!("{head:?}") };
            assert_eq!(stream, id);
            if fin {
                break;
            }
        }
        assert_eq!(String::from_utf8(said).unwrap(), format!("{name} one two"));
    }
    client.pipe.write_all(&frame::control(frame::PING, &[&7u32.to_be_bytes()])).await.unwrap();
    let (head, payload) = client.frame().await;
    assert!(matches!(head, FrameHead::Control { kind: frame::PING, .. }));
    assert_eq!(payload, 7u32.to_be_bytes());
    drop(client);
    server.await.unwrap().unwrap();
}

#[tokio::test]
async fn too_many_streams_and_numbers_used_twice_are_refused() {
    let (ours, theirs) = tokio::io::duplex(1 << 20);
    let server = tokio::spawn(serve(theirs, |mut opened| async move {
        let mut kept = Vec::new();
        while let Some(stream) = opened.recv().await {
            kept.push(stream);
        }
    }));
    let mut client = Client::new(ours);
    let most = u32::try_from(MAX_STREAMS).unwrap();
    for nth in 0..most {
        client.open(nth * 2 + 1, &[]).await;
        client.accepted().await;
    }
    for (id, why) in [(most * 2 + 1, REFUSED_STREAM), (most * 2, PROTOCOL_ERROR), (1, PROTOCOL_ERROR)] {
        client.open(id, &[]).await;
        let (head, payload) = client.frame().await;
        assert!(matches!(head, FrameHead::Control { kind: frame::RST_STREAM, .. }), "{head:?}");
        assert_eq!((frame::number(&payload, 0), frame::number(&payload, 4)), (Some(id), Some(why)));
    }
    drop(client);
    server.await.unwrap().unwrap();
}

#[tokio::test]
async fn what_is_no_spdy_ends_the_connection() {
    let large = frame::control(frame::SYN_STREAM, &[&[0; MAX_CONTROL_BYTES + 1]]);
    let short = frame::control(frame::SYN_STREAM, &[&[0; 4]]);
    let garbled = frame::control(frame::SYN_STREAM, &[&1u32.to_be_bytes(), &[7; 40]]);
    for bytes in [b"\x80\x02\0\x01\0\0\0\0".to_vec(), large, short, garbled] {
        let (mut ours, theirs) = tokio::io::duplex(1 << 20);
        let server = tokio::spawn(async move { serve(theirs, echo).await });
        ours.write_all(&bytes).await.unwrap();
        server.await.unwrap().expect_err("it is refused");
    }
}

#[test]
fn headers_over_their_bound_are_refused() {
    let mut compress = Compress::new(Compression::best(), true);
    compress.set_dictionary(&headers::DICTIONARY).unwrap();
    let mut block = Vec::with_capacity(1 << 20);
    compress.compress_vec(&vec![0; 10 << 20], &mut block, FlushCompress::Sync).unwrap();
    HeaderDecoder::new().read(&block).expect_err("10 MiB of headers");
    let mut encoder = HeaderEncoder::new().unwrap();
    let mut decoder = HeaderDecoder::new();
    for _ in 0..3 {
        assert!(decoder.read(&encoder.empty().unwrap()).unwrap().is_empty());
    }
}

/// What a client says that opens two streams and sends something on each.
async fn session() -> Vec<u8> {
    let (ours, mut theirs) = tokio::io::duplex(1 << 20);
    let mut client = Client::new(ours);
    for (id, name) in [(1, "error"), (3, "data")] {
        client.open(id, &[("streamtype", name), ("port", "80"), ("requestid", "0")]).await;
        client.send(id, "some bytes", id == 1).await;
    }
    client
        .pipe
        .write_all(&frame::control(frame::RST_STREAM, &[&3u32.to_be_bytes(), &CANCEL.to_be_bytes()]))
        .await
        .unwrap();
    drop(client);
    let mut said = Vec::new();
    theirs.read_to_end(&mut said).await.unwrap();
    said
}

#[tokio::test]
async fn whatever_a_client_sends_its_connection_ends_and_nothing_else() {
    let (valid, entropy) = (session().await, SeededEntropy::new(11));
    let mut refused = 0;
    for _ in 0..5_000 {
        let mut bytes = valid.clone();
        let mut draws = [0u8; 9];
        entropy.fill(&mut draws);
        for draw in draws.chunks(3) {
            let at = usize::from(u16::from_be_bytes([draw[0], draw[1]])) % bytes.len();
            bytes[at] = draw[2];
        }
        let connection = tokio::io::join(&bytes[..], tokio::io::sink());
        let served = tokio::time::timeout(CLOSE_TIMEOUT * 2, serve(connection, echo)).await;
        refused += usize::from(served.expect("it ends").is_err());
    }
    assert!((1_000..5_000).contains(&refused), "{refused} of 5000 were refused");
}

#[tokio::test]
async fn port_forward_client_receives_the_response_after_a_half_close() {
    let (near, far) = tokio::io::duplex(1024);
    let (mut user, local) = tokio::io::duplex(1024);
    let server = super::serve(far, |mut opened| async move {
        let _errors = opened.recv().await.unwrap();
        let mut data = opened.recv().await.unwrap();
        assert_eq!(data.headers["port"], "80");
        let mut request = Vec::new();
        data.input.read_to_end(&mut request).await.unwrap();
        data.output.write_all(&request).await.unwrap();
        data.output.shutdown().await.unwrap();
        std::future::pending::<()>().await;
    });
    let request: Vec<u8> = (0..50_000_u32).flat_map(u32::to_le_bytes).collect();
    let mut response = Vec::new();
    let exchange = async {
        user.write_all(&request).await.unwrap();
        user.shutdown().await.unwrap();
        user.read_to_end(&mut response).await.unwrap();
    };
    let (_, forwarded, ()) = tokio::join!(server, shoal_spdy::client::forward_port(near, local, 80), exchange);
    forwarded.unwrap();
    assert_eq!(response, request);
}
