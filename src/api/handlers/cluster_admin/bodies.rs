//! The bodies of administrative requests.

use serde::Deserialize;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct TokenRequest {
    pub ttl_seconds: Option<u64>,
    pub uses: Option<u32>,
    pub control: bool,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct MoveRequest {
    pub node: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub(super) struct RecoverRequest {
    pub dry_run: bool,
    pub given_up: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub(super) struct RotateBody {
    pub overlap_seconds: Option<u64>,
    pub request: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct RevokeBody {
    pub name: String,
}

/// The body of what needs to know nothing more.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct NoOptions {}
