//! The socket between the CNI plugin and the node. It exists in a pod's directory while the pod's sandbox is created, and
//! carries one JSON request and one JSON response on each connection.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Shutdown};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use crate::cri::client::CHANGE_TIMEOUT;

const SOCKET: &str = "cni.sock";
const MAX_MESSAGE_BYTES: u64 = 16 << 10;

#[derive(Debug, Serialize, Deserialize)]
pub struct CniRequest {
    pub sandbox_id: String,
    pub network_namespace: PathBuf,
}

/// The pod's addresses with their prefix lengths, or the cause of the failure.
pub type CniResponse = Result<Vec<(IpAddr, u8)>, String>;

/// The node's end. Dropping it removes the socket.
pub struct CniListener {
    listener: UnixListener,
    path: PathBuf,
}

/// A request that waits for its response.
pub struct CniCall {
    pub request: CniRequest,
    stream: UnixStream,
}

impl CniListener {
    pub fn bind(pod_directory: &Path) -> io::Result<Self> {
        let path = pod_directory.join(SOCKET);
        // If an old socket cannot be removed, `bind` reports it.
        let _ = fs::remove_file(&path);
        let directory = File::open(pod_directory)?;
        Ok(Self { listener: UnixListener::bind(address(&directory))?, path })
    }

    pub async fn accept(&self) -> io::Result<CniCall> {
        let (mut stream, _) = self.listener.accept().await?;
        let mut bytes = Vec::new();
        (&mut stream).take(MAX_MESSAGE_BYTES).read_to_end(&mut bytes).await?;
        Ok(CniCall { request: serde_json::from_slice(&bytes)?, stream })
    }
}

impl Drop for CniListener {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

impl CniCall {
    pub async fn respond(mut self, response: &CniResponse) -> io::Result<()> {
        self.stream.write_all(&serde_json::to_vec(response)?).await
    }
}

/// The plugin's end. Blocks.
pub fn send(pod_directory: &Path, request: &CniRequest) -> io::Result<CniResponse> {
    let directory = File::open(pod_directory)?;
    let mut stream = std::os::unix::net::UnixStream::connect(address(&directory))?;
    stream.set_read_timeout(Some(CHANGE_TIMEOUT))?;
    stream.write_all(&serde_json::to_vec(request)?)?;
    stream.shutdown(Shutdown::Write)?;
    Ok(serde_json::from_reader(stream.take(MAX_MESSAGE_BYTES))?)
}

/// Through a descriptor, because the address of a socket holds only 107 bytes.
fn address(directory: &File) -> String {
    format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd())
}
