//! Access to the job protocol, for the fuzz target `volumes`.

use std::sync::Arc;

use bytes::Bytes;

use crate::files::{ByteRange, FileStore};
use crate::job::{FileReply, FileRequest, JobOutcome, JobStream, JobVolume, NodeMessage, VolumeJob};
use crate::manifest::SavedContent;
use crate::relay::run_job;
use crate::volume::VolumeKey;

/// A file is named after the SHA-256 of its content.
const EMPTY_FILE: &str = "volumes/a/index/e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// Runs the owner's end of a job that saves the volume `a`. Returns whether the node reported success.
pub async fn relay(stream: &mut dyn JobStream, store: &Arc<dyn FileStore>) -> bool {
    run_job(stream, &job(), store, &|_| ()).await.is_ok()
}

/// Valid messages of a node, without their lengths.
pub fn node_messages() -> [Vec<u8>; 5] {
    [
        encode(&NodeMessage::Progress(1)),
        encode(&NodeMessage::Request(FileRequest::Write(EMPTY_FILE.into(), Bytes::new()))),
        encode(&NodeMessage::Request(FileRequest::List("volumes/a/index".into()))),
        encode(&NodeMessage::Request(FileRequest::Read(EMPTY_FILE.into(), Some(ByteRange { offset: 0, length: 1 })))),
        encode(&NodeMessage::Done(Ok(JobOutcome::Saved(vec![SavedContent::default()])))),
    ]
}

/// A job and the replies to a list, a read and a write, without their lengths.
pub fn owner_messages() -> [Vec<u8>; 4] {
    [
        encode(&job()),
        encode(&FileReply::Listed(vec![(EMPTY_FILE.into(), 0)])),
        encode(&FileReply::Content(Bytes::from_static(b"a"))),
        encode(&FileReply::Written),
    ]
}

fn job() -> VolumeJob {
    let volume = JobVolume { name: "a".into(), object: Bytes::from_static(b"{}"), key: VolumeKey::default() };
    VolumeJob::Save { backup_id: "a".into(), volumes: vec![volume] }
}

fn encode(message: &impl serde::Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(message).unwrap_or_default()
}
