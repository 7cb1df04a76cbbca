//! The files of the `clusterTrustBundle` and `podCertificate` sources of a projected volume.

use k8s_openapi::api::core::v1::{ClusterTrustBundleProjection, PodCertificateProjection, Volume};
use serde_json::Value;

use super::context::PodContext;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Scope, Timestamp};
use shoal_plan::pod::certificate::{CertificateState, CertificateStep, RequestIdentities};
use shoal_plan::pod::files::{self, Files};
use shoal_plan::pod::trust_bundle;
use shoal_plan::write;
use shoal_runtime::pod_key;
use shoal_view::Stored as _;

/// Each source of a volume can repeat all bundles of the cluster.
const MAX_BUNDLE_BYTES: usize = 64 << 20;

/// Returns the files of those sources, and the time of the next refresh.
///
/// # Errors
/// The first cause of a missing file. All certificates have been requested by then.
pub async fn project(site: &PodContext, volume: &Volume) -> Result<(Files, Option<Timestamp>), String> {
    let mut results = Vec::new();
    let mut checks = Vec::new();
    let mut bundle_bytes = 0;
    let sources = volume.projected.as_ref().and_then(|projected| projected.sources.as_deref()).unwrap_or_default();
    for (index, source) in sources.iter().enumerate() {
        if let Some(source) = &source.cluster_trust_bundle {
            let anchors = trust_anchors(site, source);
            bundle_bytes += anchors.as_ref().map_or(0, String::len);
            if bundle_bytes > MAX_BUNDLE_BYTES {
                return Err(format!("the volume's trust bundles exceed the limit of {} MiB", MAX_BUNDLE_BYTES >> 20));
            }
            results.push(anchors.map(|content| vec![(source.path.clone(), content)]));
        }
        if let Some(source) = &source.pod_certificate {
            let state = Box::pin(reconcile(site, source, &format!("{}.{index}", volume.name))).await;
            checks.extend(state.as_ref().ok().map(|state| state.next_check(site.parts.clock.now())));
            results.push(state.and_then(|state| state.files(source)));
        }
    }
    let mode = volume.projected.as_ref().and_then(|projected| projected.default_mode);
    let mut out = Files::new();
    for result in results {
        out.extend(result?.into_iter().map(|(path, content)| (path, files::token_file(&site.pod, content, mode))));
    }
    Ok((out, checks.into_iter().min()))
}

fn trust_anchors(site: &PodContext, source: &ClusterTrustBundleProjection) -> Result<String, String> {
    let objects = &site.parts.objects;
    let records: Vec<_> = if let Some(name) = &source.name {
        objects.get(&ObjectKey::new(id::CLUSTER_TRUST_BUNDLES, "", name)).into_iter().collect()
    } else {
        objects.list(&Scope::resource(id::CLUSTER_TRUST_BUNDLES, None)).map_err(|error| error.to_string())?.0
    };
    let candidates = records.iter().filter(|record| trust_bundle::may_select(source, &record.key.name));
    let bundles: Vec<Object> = candidates.map(|record| record.object()).collect();
    trust_bundle::content(source, &bundles)
}

/// Takes the next step of one source. `name` identifies its state, which outlives the node process.
async fn reconcile(
    site: &PodContext,
    source: &PodCertificateProjection,
    name: &str,
) -> Result<CertificateState, String> {
    let parts = &site.parts;
    let saved = parts.volumes.read_secret(site.uid(), name).await.map_err(|error| error.to_string())?;
    // An unreadable state costs only a new certificate.
    let before: CertificateState = saved.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
    let mut state = before.clone();
    let record = state.request_key(&site.object.key.namespace).and_then(|key| parts.objects.get(&key));
    let request = record.map(|record| serde_json::from_slice::<Value>(&record.value).unwrap_or_default());
    let (step, warnings) = state.observe(request.as_ref(), parts.clock.now());
    let mut result = Ok(());
    if step == CertificateStep::GenerateKey {
        let key = pod_key::generate(&source.key_type).await.map_err(|error| error.to_string());
        result = key.map(|key| state.begin(site.uid(), key.key_pem, key.request));
    }
    if state != before {
        let bytes = serde_json::to_vec(&state).map_err(|error| error.to_string())?;
        parts.volumes.write_secret(site.uid(), name, bytes).await.map_err(|error| error.to_string())?;
    }
    for (reason, message) in warnings {
        let event = write::event(&site.object, true, reason, message);
        if let Err(error) = parts.executor.execute(&site.identity(), site.cause, event).await {
            tracing::debug!(pod = %site.object.key, %error, "failed to record an event");
        }
    }
    if result.is_ok() && step != CertificateStep::Wait {
        result = create_request(site, source, &state).await;
    }
    match result {
        Err(error) if state.files(source).is_err() => return Err(error),
        Err(error) => tracing::warn!(pod = %site.object.key, error, "failed to refresh a pod certificate"),
        Ok(()) => {}
    }
    Ok(state)
}

async fn create_request(
    site: &PodContext,
    source: &PodCertificateProjection,
    state: &CertificateState,
) -> Result<(), String> {
    let parts = &site.parts;
    let uid_of = |key: ObjectKey| match parts.objects.get(&key) {
        Some(record) => Ok(record.object().uid().to_owned()),
        None => Err(format!("failed to request a pod certificate: {key} does not exist")),
    };
    let account = site.pod.spec.as_ref().and_then(|spec| spec.service_account_name.as_deref()).unwrap_or_default();
    let account_uid = uid_of(ObjectKey::new(id::SERVICE_ACCOUNTS, &site.object.key.namespace, account))?;
    let node_uid = uid_of(ObjectKey::new(id::NODES, "", &parts.node.name))?;
    let identities = RequestIdentities { node_name: &parts.node.name, node_uid: &node_uid, account_uid: &account_uid };
    let Some(command) = state.create_request(&site.pod, source, identities) else { return Ok(()) };
    let created = parts.executor.execute(&site.identity(), site.cause, command).await;
    created.map(drop).map_err(|status| format!("failed to request a pod certificate: {}", status.message))
}
