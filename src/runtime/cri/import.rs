//! Serves the images of an archive as a registry on loopback. CRI cannot import an image, so the runtime pulls it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{self, Read};
use std::path::Path;

use bytes::Bytes;
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{StreamExt as _, TryStreamExt as _};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{Response, StatusCode};
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};

use crate::images::archive::{self, ImageParts};
use crate::images::blob::Blob;
use crate::images::digest::{Digest, LayerId};
use crate::images::{layer, toolbox};
use shoal_world::task::spawn_blocking;

const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
/// Further clients wait in the socket's backlog.
const MAX_CONNECTIONS: usize = 64;
const CHUNK_BYTES: u64 = 1 << 20;
/// The user and group of a sandbox's process, as in Kubernetes' pause image.
const PAUSE_USER: &str = "65535:65535";

type RegistryResponse = Response<StreamBody<BoxStream<'static, io::Result<Frame<Bytes>>>>>;

/// An image whose layers are verified.
pub struct ServedImage {
    /// Its names in the archive.
    pub references: Vec<String>,
    /// The tag under which it is served besides its digest.
    pub tag: Option<&'static str>,
    manifest: Bytes,
    config: Bytes,
    layers: BTreeMap<String, (Blob, u64)>,
}

impl ServedImage {
    /// Unpacks an archive into `scratch`. Blocks.
    pub fn read_archive(path: &Path, scratch: &Path) -> io::Result<Vec<Self>> {
        let images = archive::open(path, scratch)?;
        images.into_iter().map(|packed| Self::new(packed.parts()?)).collect()
    }

    /// Packs a sandbox image from this binary. It shares its layer with the toolbox image. Blocks.
    pub fn pack_sandbox_image(binary: &Path, programs: &[String]) -> io::Result<Self> {
        let mut parts = toolbox::pack(binary, programs)?;
        let mut config: serde_json::Map<String, Value> = serde_json::from_slice(&parts.config)?;
        config.insert("config".to_owned(), json!({ "Entrypoint": ["/bin/shoal", "cri", "pause"], "User": PAUSE_USER }));
        parts.config = serde_json::to_vec(&config)?;
        Self::new(ImageParts { references: Vec::new(), ..parts })
    }

    /// Verifies the layers. Blocks.
    pub fn new(parts: ImageParts) -> io::Result<Self> {
        let references = parts.references;
        let mut layers = BTreeMap::new();
        let mut descriptors = Vec::new();
        for (id, blob) in parts.layers {
            let digest = verify_layer(id, &blob)?;
            let size = blob.size()?;
            descriptors.push(json!({ "mediaType": blob.media_type()?, "digest": digest, "size": size }));
            layers.insert(digest.to_string(), (blob, size));
        }
        let config = json!({
            "mediaType": "application/vnd.oci.image.config.v1+json",
            "digest": Digest::of(&parts.config),
            "size": parts.config.len(),
        });
        let manifest =
            json!({ "schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": descriptors });
        Ok(Self { references, tag: None, manifest: manifest.to_string().into(), config: parts.config.into(), layers })
    }

    /// The digest of its manifest.
    pub fn digest(&self) -> Digest {
        Digest::of(&self.manifest)
    }

    pub fn id(&self) -> String {
        Digest::of(&self.config).to_string()
    }

    /// Serves the image until the future is dropped or the socket fails. A client needs the digest or the tag.
    pub async fn serve(&self, listener: &TcpListener) -> io::Error {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                    Ok((stream, _)) => connections.push(self.serve_connection(stream)),
                    Err(error) => return error,
                },
                Some(()) = connections.next() => {}
            }
        }
    }

    async fn serve_connection(&self, stream: TcpStream) {
        let handler = hyper::service::service_fn(|request: http::Request<hyper::body::Incoming>| {
            std::future::ready(Ok::<_, Infallible>(self.respond(request.uri().path())))
        });
        // The runtime reports a failed transfer. Some try TLS first, which fails here.
        let _ = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), handler).await;
    }

    fn respond(&self, path: &str) -> RegistryResponse {
        let mut segments = path.rsplit('/');
        let name = segments.next().unwrap_or_default();
        let in_memory = |bytes: &Bytes| (bytes.len() as u64, stream::iter([Ok(bytes.clone())]).boxed());
        let is_manifest = name == self.digest().to_string() || Some(name) == self.tag;
        let found = match segments.next() {
            Some("v2") if name.is_empty() => Some(("application/json", in_memory(&Bytes::from_static(b"{}")))),
            Some("manifests") if is_manifest => Some((MANIFEST_TYPE, in_memory(&self.manifest))),
            Some("blobs") if name == self.id() => Some(("application/octet-stream", in_memory(&self.config))),
            Some("blobs") => {
                self.layers.get(name).map(|(blob, size)| ("application/octet-stream", (*size, read_blob(blob))))
            }
            _ => None,
        };
        let status = if found.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND };
        let (content_type, (size, chunks)) = found.unwrap_or_else(|| ("text/plain", in_memory(&Bytes::new())));
        let mut response = Response::new(StreamBody::new(chunks.map_ok(Frame::data).boxed()));
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, http::HeaderValue::from_static(content_type));
        response.headers_mut().insert(CONTENT_LENGTH, size.into());
        response
    }
}

/// A runtime skips a layer whose ID it has already, so an archive that names a foreign layer would get its content.
fn verify_layer(id: LayerId, blob: &Blob) -> io::Result<Digest> {
    let digest = blob.digest()?;
    // The ID of an uncompressed layer is its digest.
    if digest != id.0 {
        id.must_be(layer::identify(blob.open()?)?)?;
    }
    Ok(digest)
}

fn read_blob(blob: &Blob) -> BoxStream<'static, io::Result<Bytes>> {
    let chunks = |reader| stream::try_unfold(reader, |reader| async { spawn_blocking(|| read_chunk(reader)).await? });
    stream::iter([blob.open()]).map_ok(chunks).try_flatten().boxed()
}

fn read_chunk(mut reader: Box<dyn Read + Send>) -> io::Result<Option<(Bytes, Box<dyn Read + Send>)>> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES as usize);
    (&mut reader).take(CHUNK_BYTES).read_to_end(&mut chunk)?;
    Ok((!chunk.is_empty()).then(|| (chunk.into(), reader)))
}
