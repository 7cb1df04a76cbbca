//! A repository on another node's disk. That node stores files, and has no key to read them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::files::{ByteRange, FileStore};
use crate::job::{JobStream, VolumeJob, receive, send};
use shoal_world::task::spawn_blocking;

/// A pack may need minutes on a slow link.
const EXCHANGE_TIMEOUT: Duration = Duration::from_mins(5);
/// Maximum length of the node's error message, in characters.
const MAX_MESSAGE: usize = 500;

/// The owner's end. It must not be used on an asynchronous thread.
pub struct RemoteStore {
    node: String,
    /// `None` after a failed exchange, whose reply would be taken for that of the next.
    stream: Mutex<Option<Box<dyn JobStream>>>,
    runtime: Handle,
}

#[derive(Serialize, Deserialize)]
enum StoreRequest {
    List(String),
    Directories(String),
    Read(String, Option<ByteRange>),
    Write(String, Bytes),
    Remove(String),
}

#[derive(Serialize, Deserialize)]
enum StoreReply {
    Listed(Vec<(String, u64)>),
    Directories(Vec<String>),
    Content(Bytes),
    Done,
    NotFound,
    Full(String),
    Failed(String),
}

impl RemoteStore {
    /// Sends `job`, which is a [`VolumeJob::Hold`], to `node`.
    pub async fn open(node: &str, mut stream: Box<dyn JobStream>, job: &VolumeJob) -> io::Result<Self> {
        timeout(EXCHANGE_TIMEOUT, send(&mut *stream, job)).await??;
        Ok(Self { node: node.to_owned(), stream: Mutex::new(Some(stream)), runtime: Handle::current() })
    }

    fn exchange(&self, request: &StoreRequest) -> io::Result<StoreReply> {
        let error = |kind: io::ErrorKind, text: &str| {
            let text: String = text.chars().filter(|c| !c.is_control()).take(MAX_MESSAGE).collect();
            io::Error::new(kind, format!("node {}: {text}", self.node))
        };
        let lost = |cause: &str| error(io::ErrorKind::ConnectionAborted, &format!("lost contact: {cause}"));
        let mut slot = self.stream.lock();
        let mut stream = slot.take().ok_or_else(|| lost("the connection was closed"))?;
        let exchange = async {
            send(&mut *stream, request).await?;
            receive(&mut *stream).await
        };
        let reply = self.runtime.block_on(async { timeout(EXCHANGE_TIMEOUT, exchange).await? });
        let reply = reply.map_err(|cause| lost(&cause.to_string()))?;
        *slot = Some(stream);
        match reply {
            StoreReply::NotFound => Err(error(io::ErrorKind::NotFound, "a file of the repository is missing")),
            StoreReply::Full(text) => Err(error(io::ErrorKind::StorageFull, &text)),
            StoreReply::Failed(text) => Err(error(io::ErrorKind::Other, &text)),
            reply => Ok(reply),
        }
    }
}

impl FileStore for RemoteStore {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        match self.exchange(&StoreRequest::List(directory.into()))? {
            StoreReply::Listed(files) => Ok(files),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    fn directories(&self, directory: &str) -> io::Result<Vec<String>> {
        match self.exchange(&StoreRequest::Directories(directory.into()))? {
            StoreReply::Directories(names) => Ok(names),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    fn read(&self, path: &str, range: Option<ByteRange>) -> io::Result<Bytes> {
        match self.exchange(&StoreRequest::Read(path.into(), range))? {
            StoreReply::Content(content) => Ok(content),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.exchange(&StoreRequest::Write(path.into(), content)).map(drop)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.exchange(&StoreRequest::Remove(path.into())).map(drop)
    }
}

/// Decides whether a pack of this size may be stored.
pub type PackAdmission = Arc<dyn Fn(u64) -> io::Result<()> + Send + Sync>;

/// The holder's end. It serves `store` until the connection ends.
pub async fn serve_store(mut stream: Box<dyn JobStream>, store: Arc<dyn FileStore>, admit: PackAdmission) {
    while let Ok(request) = receive(&mut *stream).await {
        let (store, admit) = (store.clone(), admit.clone());
        let served = spawn_blocking(move || serve(&*store, request, &*admit)).await;
        let reply = served.unwrap_or_else(|error| Err(error.into())).unwrap_or_else(|error| match error.kind() {
            io::ErrorKind::NotFound => StoreReply::NotFound,
            io::ErrorKind::StorageFull => StoreReply::Full(error.to_string()),
            _ => StoreReply::Failed(error.to_string()),
        });
        if send(&mut *stream, &reply).await.is_err() {
            return;
        }
    }
}

fn serve(
    store: &dyn FileStore,
    request: StoreRequest,
    admit: &dyn Fn(u64) -> io::Result<()>,
) -> io::Result<StoreReply> {
    let (StoreRequest::List(path)
    | StoreRequest::Directories(path)
    | StoreRequest::Read(path, _)
    | StoreRequest::Write(path, _)
    | StoreRequest::Remove(path)) = &request;
    if path.split('/').any(|name| name.is_empty() || name.starts_with('.')) {
        return Err(io::Error::other("the path is outside the repository"));
    }
    match request {
        StoreRequest::List(directory) => store.list(&directory).map(StoreReply::Listed),
        StoreRequest::Directories(directory) => store.directories(&directory).map(StoreReply::Directories),
        StoreRequest::Read(path, range) => store.read(&path, range).map(StoreReply::Content),
        StoreRequest::Write(path, content) => {
            // The other files are small, and pruning needs them to free space.
            if path.rsplit('/').nth(2) == Some("data") {
                admit(content.len() as u64)?;
            }
            store.write(&path, content).map(|()| StoreReply::Done)
        }
        StoreRequest::Remove(path) => store.remove(&path).map(|()| StoreReply::Done),
    }
}
