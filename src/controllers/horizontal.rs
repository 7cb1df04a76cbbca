//! The HorizontalPodAutoscaler's decisions, with Kubernetes' algorithm (`pkg/controller/podautoscaler`).
//!
//! It is no `Controller`, because it remembers samples and recommendations. `actors::autoscaling::horizontal` calls it
//! every second. Kubernetes decides every 15 s, so everything that its period implies is stated here in seconds.
//!
//! - `spec` and `pods` read the autoscaler and its pods.
//! - `adapter` and `built_in` turn API responses and node reports into a `reading`.
//! - `smoothing` averages one-second samples, and `calculator` turns a value into replicas. `metric` combines them.
//! - `behavior` applies stabilization windows and rate policies.
//! - `planner` decides, and `status` paces the writes that report it.

pub mod adapter;
mod behavior;
pub mod built_in;
mod calculator;
mod metric;
pub mod planner;
pub mod pods;
pub mod reading;
mod smoothing;
pub mod spec;
mod status;
#[cfg(test)]
mod tests;
