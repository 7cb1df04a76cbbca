//! The request and the response of `POST /shoal/v1/explain/diagnose`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The path of the route.
pub const DIAGNOSE_PATH: &str = "/shoal/v1/explain/diagnose";

/// Selects a URL, one object, a namespace, or everything that the caller may read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiagnosisRequest {
    pub namespace: Option<String>,
    /// A kind such as `Deployment`.
    pub kind: Option<String>,
    pub name: Option<String>,
    pub url: Option<String>,
    /// Whether to add the last log lines of failing containers.
    pub logs: bool,
}

/// The diagnosed applications, broken ones first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Diagnosis {
    pub applications: Vec<Application>,
    /// Whether applications were left out to bound the response.
    pub truncated: bool,
}

/// One object, and the objects that serve its requests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Application {
    pub object: ObjectRef,
    /// Its routes, Services, workloads, claims and autoscalers, and its pods that have no workload.
    pub members: Vec<ObjectRef>,
    pub state: ApplicationState,
    pub summary: String,
    pub urls: Vec<String>,
    pub certificates: Vec<CertificateDetails>,
    /// The faults. The first is the root cause.
    pub findings: Vec<Defect>,
    pub checked: Vec<PathLink>,
    pub unchecked: Vec<Unchecked>,
}

/// The public part of a TLS Secret that a route uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CertificateDetails {
    pub secret: String,
    pub hosts: Vec<String>,
    pub issuer: String,
    /// In the format of RFC 3339.
    pub not_after: String,
}

/// The verdict on an application, ordered from worst to best.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ApplicationState {
    Broken,
    #[default]
    Unknown,
    Progressing,
    Asleep,
    Healthy,
}

/// Names an object. It displays as `Deployment web`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct ObjectRef {
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

/// A step on the path of a request, in order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PathLink {
    Address,
    Certificate,
    Route,
    Policy,
    Dns,
    Service,
    Endpoints,
    Port,
    Pod,
    Container,
    Probe,
    Image,
    Configuration,
    Claim,
    Node,
    Quota,
    Admission,
    Autoscaler,
    /// A link that only a newer server knows.
    #[default]
    #[serde(other)]
    Other,
}

/// A link about which the diagnosis makes no statement.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Unchecked {
    pub link: PathLink,
    pub reason: String,
}

/// A broken link.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Defect {
    pub link: PathLink,
    /// A stable identifier in CamelCase.
    pub reason: String,
    pub object: ObjectRef,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
    pub message: String,
    pub evidence: Vec<String>,
    pub logs: Vec<String>,
    pub cure: String,
    /// Whether waiting cannot help.
    pub is_final: bool,
    /// The pods that have this fault.
    pub affected: Vec<ObjectRef>,
    /// The log that the server should add. `object` is then a pod, and `container` is set.
    #[serde(skip)]
    pub wanted_log: Option<WantedLog>,
}

/// The run of a container whose log explains a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WantedLog {
    Current,
    Previous,
}

impl ObjectRef {
    pub fn new(kind: &str, namespace: &str, name: &str) -> Self {
        Self { kind: kind.into(), namespace: namespace.into(), name: name.into() }
    }
}

impl Defect {
    pub fn new(link: PathLink, reason: &str, object: ObjectRef, message: String, cure: &str) -> Self {
        Self { link, reason: reason.into(), object, message, cure: cure.into(), ..Self::default() }
    }

    /// Adds a line of evidence, unless it is empty.
    #[must_use]
    pub fn with_evidence(mut self, line: &str) -> Self {
        if !line.is_empty() {
            self.evidence.push(line.into());
        }
        self
    }
}

impl fmt::Display for ObjectRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.name)
    }
}

impl fmt::Display for PathLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{self:?}").to_lowercase())
    }
}

impl fmt::Display for ApplicationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{self:?}"))
    }
}
