//! The built-in signers: certificates of users and of kubelets, for requests that somebody has approved.

pub mod user_records;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use serde_json::{Value, json};

use self::user_records::UserRecords;
use super::authority_work::AuthorityWork;
use super::cluster_config::{BUNDLE, ClusterConfig, Entries};
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::identity::{
    Credential, Identity, KubeletRequest, ServingAuthority, SignError, SigningAuthority, check_client_usages,
    first_certificate,
};
use shoal_model::ResourceId;
use shoal_plan::write;
use shoal_registry::identity::Identity as Caller;
use shoal_registry::{Caller as Writer, Registry};
use shoal_store::Record;
use shoal_world::World;

/// The signer that requests name.
pub const SIGNER: &str = "kubernetes.io/kube-apiserver-client";
/// The signer of certificates by which the API knows a node.
const KUBELET_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// The signer of certificates that servers on a node show.
const KUBELET_SERVING: &str = "kubernetes.io/kubelet-serving";
/// The Secret with the authority of [`KUBELET_SERVING`], and the ConfigMap with its certificate; both in `kube-system`.
const SERVING_AUTHORITY: &str = "shoal-kubelet-serving-ca";
/// Entry of the key in that Secret.
const KEY: &str = "ca.key";
/// How long a certificate is good for at most, and where the request says nothing.
const LIFETIME_MAX: Duration = Duration::from_hours(365 * 24);

/// Signs them.
pub struct ClientCertificates {
    /// The authority's key, where this node has it.
    pub identity: Arc<Mutex<Identity>>,
    /// Requests.
    pub registry: Arc<Registry>,
    /// Time.
    pub world: World,
}

#[async_trait]
impl AuthorityWork for ClientCertificates {
    const NAME: &'static str = "client-certificates";
    const RESOURCE: ResourceId = id::CERTIFICATE_SIGNING_REQUESTS;

    async fn work(&self, record: &Record) -> Result<(), Status> {
        self.judge(record).await
    }

    async fn keep(&self) -> Result<(), Status> {
        super::front_proxy::reconcile(&self.registry).await
    }

    async fn prune(&self) -> Result<(), Status> {
        self.records().prune(self.world.clock.now()).await
    }
}

impl ClientCertificates {
    /// Signs a request that was approved, or says on it why not.
    async fn judge(&self, record: &Record) -> Result<(), Status> {
        let Ok(request) = serde_json::from_slice::<Value>(&record.value) else { return Ok(()) };
        let has = |kind: &str| list(&request, "/status/conditions").iter().any(|one| text(one, "/type") == kind);
        if !has("Approved") || has("Failed") || !text(&request, "/status/certificate").is_empty() {
            return Ok(());
        }
        let status = match self.sign(&request).await? {
            None => return Ok(()),
            Some(Ok(certificate)) => json!({ "certificate": STANDARD.encode(certificate) }),
            Some(Err(error)) => {
                let reason =
                    if matches!(error, SignError::Rule(_)) { "SignerValidationFailure" } else { "SigningError" };
                let failed =
                    json!({ "type": "Failed", "status": "True", "reason": reason, "message": error.to_string() });
                json!({ "conditions": [failed] })
            }
        };
        let command = write::status_at(record.key.clone(), Some(record.modified), status);
        let writer = Writer::new(Caller::controller("client-certificates"), 0);
        self.registry.execute(&writer, command).await.map(drop)
    }

    /// What the request's signer makes of it; `None` where that is another's.
    async fn sign(&self, request: &Value) -> Result<Option<Result<String, SignError>>, Status> {
        let pem = STANDARD.decode(text(request, "/spec/request")).unwrap_or_default();
        let csr_pem = &*String::from_utf8_lossy(&pem);
        let asked = at(request, "/spec/expirationSeconds").as_u64().map(Duration::from_secs);
        let lifetime = asked.unwrap_or(LIFETIME_MAX).min(LIFETIME_MAX);
        let usages = list(request, "/spec/usages").iter().filter_map(Value::as_str).collect();
        let (of_kubelet, now) = (KubeletRequest { csr_pem, usages, lifetime }, self.world.clock.now());
        Ok(Some(match text(request, "/spec/signerName") {
            SIGNER => match check_client_usages(&of_kubelet.usages) {
                Ok(()) => self.sign_user(csr_pem, lifetime).await?,
                Err(reason) => Err(SignError::Rule(reason)),
            },
            // Never dated ahead: the removal of a node refuses what was made before it.
            KUBELET_CLIENT => self.authority()?.sign_kubelet_client(&of_kubelet, now),
            KUBELET_SERVING => self.serving_authority().await?.sign(&of_kubelet, now),
            _ => return Ok(None),
        }))
    }

    /// Signs a user certificate and records it before it is handed out.
    async fn sign_user(&self, csr_pem: &str, lifetime: Duration) -> Result<Result<String, SignError>, Status> {
        let authority = self.authority()?;
        let now = self.identity.lock().signing_time(self.world.clock.now());
        let mut signed = authority.sign_client(csr_pem, lifetime, now);
        if let Some(certificate) = signed.as_ref().ok().and_then(|pem| first_certificate(pem).ok()) {
            let issued = self.records().revocations()?.issue_time(certificate.user(), now);
            if issued > now {
                signed = authority.sign_client(csr_pem, lifetime, issued);
            }
        }
        if let Ok(pem) = &signed {
            self.records().add_certificate(pem, authority.fingerprint(), now).await?;
        }
        Ok(signed)
    }

    fn authority(&self) -> Result<SigningAuthority, Status> {
        let authority = self.identity.lock().client_authority().cloned();
        authority.ok_or_else(|| Status::internal("this node does not have the CA key"))
    }

    fn records(&self) -> UserRecords {
        UserRecords(ClusterConfig::new(self.registry.clone()))
    }

    /// The authority of serving certificates: made where there is none that can sign, and published before it signs.
    async fn serving_authority(&self) -> Result<ServingAuthority, Status> {
        let (config, now) = (ClusterConfig::new(self.registry.clone()), self.world.clock.now());
        let read = |entries: &Entries| {
            let credential =
                Credential { certificate_pem: entries.get(BUNDLE)?.clone(), key_pem: entries.get(KEY)?.clone() };
            ServingAuthority::kept(credential, now).ok()
        };
        let mut kept = None;
        let keep = |known: Option<&Entries>| -> Result<Entries, Status> {
            let authority = known.and_then(read).map_or_else(|| ServingAuthority::generate(now), Ok);
            let authority = authority.map_err(|error| Status::internal(error.to_string()))?;
            let Credential { certificate_pem, key_pem } = kept.insert(authority).credential().clone();
            Ok([(BUNDLE.to_owned(), certificate_pem), (KEY.to_owned(), key_pem)].into())
        };
        config.change(id::SECRETS, SERVING_AUTHORITY, keep).await?;
        let authority = kept.ok_or_else(|| Status::internal("no CA is stored"))?;
        let public = Entries::from([(BUNDLE.to_owned(), authority.credential().certificate_pem.clone())]);
        config.change(id::CONFIG_MAPS, SERVING_AUTHORITY, |_| Ok::<_, Status>(public.clone())).await?;
        Ok(authority)
    }
}
