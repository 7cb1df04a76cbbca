//! Lists the computed groups in discovery and OpenAPI, as if an extension API server that is always available served them.

use std::sync::{Arc, LazyLock};

use serde_json::Value;

use super::backend::{Download, ServerState};
use crate::handlers::computed::ComputedGroup;
use crate::handlers::{history, metrics_api};
use shoal_model::Revision;
use shoal_plan::aggregation::{ExtensionServer, RemoteApi};

const GROUPS: &[ComputedGroup] = &[history::resources::DISCOVERY, metrics_api::GROUP];
/// The priority of metrics-server's APIService. It is below that of every other group, so `pods` and `nodes` without a
/// group always mean the core resources.
const PRIORITY: i64 = 100;

/// Each version of each computed group, with its documents.
pub static COMPUTED_APIS: LazyLock<Vec<(Arc<RemoteApi>, ServerState)>> = LazyLock::new(|| {
    GROUPS.iter().flat_map(|group| group.versions.iter().map(move |version| describe(group, version))).collect()
});

fn describe(group: &ComputedGroup, version: &str) -> (Arc<RemoteApi>, ServerState) {
    let server = ExtensionServer {
        namespace: String::new(),
        name: String::new(),
        port: 0,
        ca_bundle: String::new(),
        skips_verification: false,
    };
    let api = RemoteApi {
        name: format!("{version}.{}", group.name),
        revision: Revision(0),
        group: group.name.to_owned(),
        version: version.to_owned(),
        group_priority: PRIORITY,
        version_priority: PRIORITY,
        server,
        condition: Value::Null,
    };
    let download = |document: Value| Some(Download::new(document.to_string()));
    let state = ServerState {
        resources: download(group.discovered_resources(version)),
        openapi_v2: download(group.openapi_v2(version)),
        openapi_v3: download(group.openapi_v3(version)),
        ..ServerState::default()
    };
    (Arc::new(api), state)
}
