//! The autoscalers. Each is a pure planner in `controllers` and a loop, which `host` runs on the leader.
//!
//! - `horizontal` is the loop of the HorizontalPodAutoscalers, and `metrics` fetches their metrics.
//! - The loops of sleep and of automatic resizing are `crate::sleep` and `crate::resizer`.

pub mod horizontal;
pub mod host;
mod metrics;
