//! The rows of the table `tracing`.

use crate::settings::parse;
use crate::settings::row::{Setting, one};
use shoal_api::otlp::traces_url;

pub(super) const SETTINGS: &[Setting] = &[
    one(
        "tracing.endpoint",
        "URL",
        "OTLP/HTTP collector that receives this node's traces. Empty: no tracing.",
        |s, v| {
            s.node.api.tracing.endpoint = if v.is_empty() { String::new() } else { traces_url(v)? };
            Ok(())
        },
    ),
    one(
        "tracing.samples_per_million",
        "0 to 1000000",
        "Number of API requests per million that begin a trace. Use the same value on all nodes.",
        |s, v| parse::number(v, 0..=1_000_000).map(|rate| s.node.api.tracing.samples_per_million = rate),
    ),
];
