//! Explains why an application does not work, as a pure function of objects, events and failure counters.
//!
//! - `wire`: the request and the response. `facts`: the input, reduced to what the caller may read.
//! - `grouping` finds the objects of an application, `application` runs the checks, and `checks` collects the results.
//! - `network` checks the links from the address to the port, with the counters in `traffic`.
//! - `workload`, `pod`, `container`, `scheduling`, `claim`, `local_volume` and `autoscaler` check the other links.
//! - `extension` names the webhooks and aggregated APIs that are down, and their workloads.

mod application;
mod autoscaler;
mod checks;
mod claim;
mod container;
mod extension;
mod facts;
#[cfg(test)]
mod fixture;
mod grouping;
mod kinds;
mod local_volume;
mod network;
mod pod;
mod scheduling;
#[cfg(test)]
mod tests;
pub mod traffic;
mod workload;

use shoal_model::diagnosis as wire;

pub use application::{SubjectError, diagnose, sources};
pub use facts::DiagnosisInput;
pub use kinds::resource_of;
pub use wire::{
    Application, ApplicationState, CertificateDetails, DIAGNOSE_PATH, Defect, Diagnosis, DiagnosisRequest, ObjectRef,
    PathLink, Unchecked, WantedLog,
};
