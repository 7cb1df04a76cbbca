//! Requests the jobs that need no repository.

use crate::job::{JobOutcome, JobStream, NodeMessage, VolumeJob, receive_from_node, send};
use crate::relay::with_node;

/// Sends `job` and waits for its result, for as long as the node sends heartbeats.
pub async fn request_job(stream: &mut dyn JobStream, job: &VolumeJob) -> Result<JobOutcome, String> {
    with_node(send(stream, job)).await.map_err(|error| error.to_string())?;
    loop {
        // A node closes the stream if it cannot decode the job.
        let received = with_node(receive_from_node(stream)).await;
        match received.map_err(|error| format!("{error}; the node may run an older release"))? {
            NodeMessage::Progress(_) => {}
            NodeMessage::Done(result) => return result,
            NodeMessage::Request(_) => return Err("the node requested a file outside its job".into()),
        }
    }
}
