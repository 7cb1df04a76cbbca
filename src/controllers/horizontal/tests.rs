//! Tests of the HorizontalPodAutoscaler. Expected replicas agree with Kubernetes' tests unless a row says otherwise.

mod algorithm;
mod decisions;
mod rig;
mod sources;
