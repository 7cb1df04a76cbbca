//! Creates, starts and deletes the copy pods on the source.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout};

use super::exec::exec;
use super::program::SenderProgram;
use crate::client::{JSON, Session, escape};
use crate::failure::Failure;
use shoal_archive::JobStream;
use shoal_import::stop::COPY_POD_LABEL;
use shoal_import::volumes::copy_pod::{HOST_NAMESPACE, PROGRAM_DIRECTORY};
use shoal_kube::json::{list, text};
use shoal_transfer::SENDER_COMMAND;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Includes pulling the image and attaching the volumes.
const START_TIMEOUT: Duration = Duration::from_mins(5);
const START_POLL_INTERVAL: Duration = Duration::from_millis(100);
const UPLOAD_TIMEOUT: Duration = Duration::from_mins(20);
const IMAGE_REMEDY: &str = "--copy-image selects another image, which needs sh, sleep, dd and chmod";

/// A copy pod. It is created when its first sender is opened.
pub(super) struct CopyPod {
    manifest: Value,
    /// `None` if the image contains Shoal.
    program: Option<Arc<SenderProgram>>,
    /// The pod's name once it can run senders, or the reason why it cannot.
    started: OnceCell<Result<String, String>>,
}

/// Deletes the copy pods of the imports of `namespace`, or of all imports.
pub(crate) async fn remove_copy_pods(source: &Session, namespace: Option<&str>) -> Result<(), Failure> {
    let Some(namespace) = namespace else { return delete_selected(source, "/api/v1/pods", COPY_POD_LABEL).await };
    delete_selected(source, &pods_path(namespace), COPY_POD_LABEL).await?;
    match delete_selected(source, &pods_path(HOST_NAMESPACE), &format!("{COPY_POD_LABEL}={namespace}")).await {
        // Without these permissions, the user's import has created no pod there.
        Err(failure) if has_reason(&failure, "Forbidden") => Ok(()),
        result => result,
    }
}

/// Limits the time of a request to the source.
pub(super) async fn with_timeout<T>(request: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    timeout(REQUEST_TIMEOUT, request).await.map_err(|_| Failure::new("the source did not respond"))?
}

impl CopyPod {
    pub(super) fn new(manifest: Value, program: Option<Arc<SenderProgram>>) -> Self {
        Self { manifest, program, started: OnceCell::new() }
    }

    pub(super) fn namespace(&self) -> &str {
        text(&self.manifest, "/metadata/namespace")
    }

    /// Evaluates RBAC, Pod Security, quotas and webhooks with a server-side dry run.
    pub(super) async fn check_admission(&self, source: &Session) -> Result<(), Failure> {
        self.create(source, "?dryRun=All").await.map(drop)
    }

    /// Starts a sender for a directory of the pod.
    pub(super) async fn open_sender(&self, source: &Session, directory: String) -> Result<Box<dyn JobStream>, Failure> {
        let start = || async { Box::pin(self.start(source)).await.map_err(|failure| failure.message().to_owned()) };
        let name = self.started.get_or_init(start).await.clone().map_err(Failure::new)?;
        let mut command = match &self.program {
            Some(program) => program.run_command(PROGRAM_DIRECTORY),
            None => vec!["/bin/shoal".to_owned()],
        };
        command.extend([SENDER_COMMAND.to_owned(), directory]);
        exec(source, &pods_path(self.namespace()), &name, command).await
    }

    async fn create(&self, source: &Session, query: &str) -> Result<Value, Failure> {
        let path = format!("{}{query}", pods_path(self.namespace()));
        with_timeout(source.write(Method::POST, &path, JSON, &self.manifest)).await
    }

    async fn start(&self, source: &Session) -> Result<String, Failure> {
        let created =
            self.create(source, "").await.map_err(|failure| failure.context("failed to create a copy pod"))?;
        let name = text(&created, "/metadata/name");
        let context = format!("failed to start the copy pod {}/{name}", self.namespace());
        self.wait_until_running(source, name).await.map_err(|failure| failure.context(&context))?;
        self.upload(source, name).await.map_err(|failure| failure.context(&context))?;
        Ok(name.to_owned())
    }

    async fn wait_until_running(&self, source: &Session, name: &str) -> Result<(), Failure> {
        let path = format!("{}/{}", pods_path(self.namespace()), escape(name));
        let began = Instant::now();
        while began.elapsed() < START_TIMEOUT {
            if is_running(&with_timeout(source.get(&path, JSON)).await?).map_err(Failure::new)? {
                return Ok(());
            }
            sleep(START_POLL_INTERVAL.max(began.elapsed() / 50)).await;
        }
        // Only events report a failed mount.
        let selector = escape(&format!("involvedObject.name={name},type=Warning"));
        let path = format!("/api/v1/namespaces/{}/events?fieldSelector={selector}", escape(self.namespace()));
        let events = with_timeout(source.get(&path, JSON)).await.unwrap_or_default();
        let cause = list(&events, "/items").last().map_or("no cause was reported", |event| text(event, "/message"));
        Err(Failure::new(format!("it is pending after {} s: {cause}", START_TIMEOUT.as_secs())))
    }

    async fn upload(&self, source: &Session, name: &str) -> Result<(), Failure> {
        let Some(program) = &self.program else { return Ok(()) };
        let stream =
            exec(source, &pods_path(self.namespace()), name, program.receive_command(PROGRAM_DIRECTORY)).await?;
        match timeout(UPLOAD_TIMEOUT, program.upload(stream)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(Failure::new(format!("failed to upload the binary: {error}; {IMAGE_REMEDY}"))),
            Err(_) => Err(Failure::new("the upload of the binary timed out")),
        }
    }
}

/// Fails if waiting would not help.
fn is_running(pod: &Value) -> Result<bool, String> {
    let state = |field: &str| text(pod, &format!("/status/containerStatuses/0/state/{field}"));
    let rejection = text(pod, "/status/message");
    match (text(pod, "/status/phase"), state("waiting/reason")) {
        ("Running", _) => Ok(true),
        ("Failed", _) if !rejection.is_empty() => Err(rejection.to_owned()),
        ("Failed" | "Succeeded", _) => Err(format!(
            "its container exited: {} {}; {IMAGE_REMEDY}",
            state("terminated/reason"),
            state("terminated/message")
        )),
        (_, "ImagePullBackOff" | "InvalidImageName" | "ErrImageNeverPull" | "CreateContainerConfigError") => {
            Err(format!("{}; {IMAGE_REMEDY}", state("waiting/message")))
        }
        _ => Ok(false),
    }
}

async fn delete_selected(source: &Session, pods: &str, selector: &str) -> Result<(), Failure> {
    let found = with_timeout(source.get(&format!("{pods}?labelSelector={}", escape(selector)), JSON)).await?;
    for pod in list(&found, "/items") {
        let path = format!("{}/{}", pods_path(text(pod, "/metadata/namespace")), escape(text(pod, "/metadata/name")));
        let options = json!({ "apiVersion": "v1", "kind": "DeleteOptions" });
        if let Err(failure) = with_timeout(source.write(Method::DELETE, &path, JSON, &options)).await
            && !has_reason(&failure, "NotFound")
        {
            return Err(failure);
        }
    }
    Ok(())
}

fn has_reason(failure: &Failure, reason: &str) -> bool {
    failure.message().starts_with(&format!("server error ({reason})"))
}

fn pods_path(namespace: &str) -> String {
    format!("/api/v1/namespaces/{}/pods", escape(namespace))
}
