//! The volume driver that stands for every CSI driver: reads what a call needs from the API's objects, and has the plugin make it.
//!
//! `registration` finds the plugins and makes them known.

pub(super) mod registration;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{CSIPersistentVolumeSource, PersistentVolume, Pod, Secret, SecretReference};
use k8s_openapi::api::storage::v1::{CSIDriver, CSIDriverSpec};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::parts::{NodeSettings, Quorum};
use super::tokens::PodTokens;
use crate::executor::Executor;
use shoal_kube::Typed;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId};
use shoal_plan::cluster::fencing;
use shoal_plan::pod::files::TOKEN_SECONDS;
use shoal_plan::storage::attachment::{self, CsiVolumeId};
use shoal_plan::storage::csi_driver;
use shoal_runtime::Error;
use shoal_runtime::csi::{CsiCall, CsiPlugins, was_published, was_staged};
use shoal_runtime::volume::{Growth, MountPaths, NodeVolume, Publication, PublishedVolume, VolumeDriver, VolumeUsage};
use shoal_view::{Objects, Stored as _};
use shoal_world::clock::Clock;

/// How long one attempt to mount waits for the attachment, and how often it looks.
const ATTACHES_WITHIN: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How often a driver with `requiresRepublish` is asked again: kubelet's period of syncing a pod.
const REPUBLISH_EVERY: Duration = Duration::from_mins(1);

type Texts = BTreeMap<String, String>;

/// The dependencies of CSI calls and of driver registration.
#[derive(Clone)]
pub struct CsiServices {
    pub node: Arc<NodeSettings>,
    pub clock: Arc<dyn Clock>,
    pub objects: Arc<dyn Objects>,
    pub executor: Arc<dyn Executor>,
    pub quorum: Arc<dyn Quorum>,
    pub tokens: Arc<PodTokens>,
}

struct CsiVolumes {
    parts: CsiServices,
    plugins: Arc<CsiPlugins>,
}

/// The driver that calls `plugins`.
pub(super) fn driver(parts: &CsiServices, plugins: Arc<CsiPlugins>) -> Arc<dyn VolumeDriver> {
    Arc::new(CsiVolumes { parts: parts.clone(), plugins })
}

/// Waits until a volume is attached to this node and, where no other node may have it, until it is recorded whether its pod is fenced.
/// Answers the publish context.
pub(super) async fn attached(parts: &CsiServices, volume: &NodeVolume, user: &Publication) -> Result<Texts, Error> {
    let (id, deadline) =
        (CsiVolumeId { driver: &volume.driver, handle: &volume.handle }, Instant::now() + ATTACHES_WITHIN);
    loop {
        let pod = pod_of(parts, user)?;
        let is_undecided = fencing::record(&pod).is_none() && !fencing::is_at_most_one(&pod);
        let found = if attachment::is_exclusive(&volume.access_modes) && is_undecided {
            Err(format!("waiting for the pod's annotation {} or {}", fencing::FENCED, fencing::AT_MOST_ONE))
        } else {
            id.publish_context(&parts.node.name, &|key| Some(parts.objects.get(key)?.object()))
        };
        if found.is_ok() || pod.is_terminating() || Instant::now() >= deadline {
            return found.map_err(Error::System);
        }
        sleep(LOOK_EVERY).await;
    }
}

#[async_trait]
impl VolumeDriver for CsiVolumes {
    fn is_attachable(&self, volume: &NodeVolume) -> bool {
        let driver = get(&self.parts, id::CSI_DRIVERS, "", &volume.driver).ok();
        volume.persistent_volume.is_some() && attachment::is_required(driver.as_ref())
    }

    async fn stage(&self, volume: &NodeVolume, first: &Publication) -> Result<(), Error> {
        let Some(source) = self.source(volume)? else { return Ok(()) };
        let plugin = self.plugins.get(&volume.driver).await?;
        plugin.stage(volume, first, self.call(volume, first, source.node_stage_secret_ref).await?).await
    }

    async fn publish(&self, volume: &NodeVolume, user: &Publication) -> Result<PublishedVolume, Error> {
        let plugin = self.plugins.get(&volume.driver).await?;
        let (spec, pod) = (spec(&self.parts, &volume.driver), typed::<Pod>(&pod_of(&self.parts, user)?)?);
        let secret =
            self.source(volume)?.map_or_else(|| inline_secret(&pod, user), |source| source.node_publish_secret_ref);
        let mut call = self.call(volume, user, secret).await?;
        call.volume_context = csi_driver::volume_context(&spec, volume, &pod);
        let place = if spec.service_account_token_in_secrets == Some(true) {
            &mut call.secrets
        } else {
            &mut call.volume_context
        };
        place.extend(self.tokens(&spec, &pod).await?.map(|tokens| (csi_driver::TOKENS.to_owned(), tokens)));
        let has_group = plugin.publish(volume, user, call).await?;
        Ok(PublishedVolume {
            path: user.at.target.clone(),
            takes_group: !has_group && csi_driver::takes_group(&spec, volume),
            refresh_at: (spec.requires_republish == Some(true)).then(|| self.parts.clock.now() + REPUBLISH_EVERY),
        })
    }

    async fn unpublish(&self, volume: &NodeVolume, at: &MountPaths) -> Result<(), Error> {
        if was_published(at) { self.plugins.get(&volume.driver).await?.unpublish(volume, at).await } else { Ok(()) }
    }

    async fn unstage(&self, volume: &NodeVolume, staging: &Path) -> Result<(), Error> {
        if was_staged(staging) {
            self.plugins.get(&volume.driver).await?.unstage(volume, staging).await
        } else {
            Ok(())
        }
    }

    async fn grow(&self, volume: &NodeVolume, at: &MountPaths) -> Result<Growth, Error> {
        let secrets = self.secrets(self.source(volume)?.and_then(|source| source.node_expand_secret_ref))?;
        self.plugins.get(&volume.driver).await?.grow(volume, at, CsiCall { secrets, ..CsiCall::default() }).await
    }

    async fn usage(&self, volume: &NodeVolume, at: &MountPaths) -> Result<Option<VolumeUsage>, Error> {
        let Some(plugin) = self.plugins.all().remove(&volume.driver) else { return Ok(None) };
        plugin.usage(volume, at).await
    }
}

impl CsiVolumes {
    /// What stage and publish both carry, once the node may make them.
    async fn call(
        &self,
        volume: &NodeVolume,
        user: &Publication,
        secret: Option<SecretReference>,
    ) -> Result<CsiCall, Error> {
        csi_driver::admits(&spec(&self.parts, &volume.driver), volume).map_err(Error::Config)?;
        let publish_context =
            if self.is_attachable(volume) { attached(&self.parts, volume, user).await? } else { Texts::new() };
        Ok(CsiCall {
            node_name: self.parts.node.name.clone(),
            publish_context,
            volume_context: volume.attributes.clone(),
            secrets: self.secrets(secret)?,
        })
    }

    /// `None` for an inline volume.
    fn source(&self, volume: &NodeVolume) -> Result<Option<CSIPersistentVolumeSource>, Error> {
        let Some(name) = &volume.persistent_volume else { return Ok(None) };
        Ok(typed::<PersistentVolume>(&get(&self.parts, id::PERSISTENT_VOLUMES, "", name)?)?
            .spec
            .and_then(|spec| spec.csi))
    }

    fn secrets(&self, reference: Option<SecretReference>) -> Result<Texts, Error> {
        let Some(SecretReference { name, namespace }) = reference else { return Ok(Texts::new()) };
        let secret = get(&self.parts, id::SECRETS, &namespace.unwrap_or_default(), &name.unwrap_or_default())?;
        let binary = |_| {
            Error::Config(format!("{} has a value that is not valid UTF-8, which CSI does not support", secret.key))
        };
        let values = typed::<Secret>(&secret)?.data.unwrap_or_default().into_iter();
        values.map(|(key, value)| Ok((key, String::from_utf8(value.0).map_err(binary)?))).collect()
    }

    /// The tokens that the driver asks for, as JSON by audience.
    async fn tokens(&self, spec: &CSIDriverSpec, pod: &Pod) -> Result<Option<String>, Error> {
        let mut all = BTreeMap::new();
        for request in spec.token_requests.iter().flatten() {
            let terms = (request.audience.clone(), request.expiration_seconds.unwrap_or(TOKEN_SECONDS));
            let held = self.parts.tokens.of_pod(&self.parts.node.name, &*self.parts.clock, pod, &terms).await;
            let held = held.map_err(Error::System)?;
            all.insert(terms.0, json!({ "token": held.token, "expirationTimestamp": held.ends.rfc3339() }));
        }
        Ok((!all.is_empty()).then(|| json!(all).to_string()))
    }
}

fn inline_secret(pod: &Pod, user: &Publication) -> Option<SecretReference> {
    let volume = pod.spec.as_ref()?.volumes.iter().flatten().find(|volume| volume.name == user.at.name)?;
    let name = volume.csi.as_ref()?.node_publish_secret_ref.as_ref()?.name.clone();
    Some(SecretReference { name: Some(name), namespace: Some(user.namespace.clone()) })
}

fn spec(parts: &CsiServices, driver: &str) -> CSIDriverSpec {
    get(parts, id::CSI_DRIVERS, "", driver).and_then(|driver| typed::<CSIDriver>(&driver)).unwrap_or_default().spec
}

fn pod_of(parts: &CsiServices, user: &Publication) -> Result<Object, Error> {
    let pod = get(parts, id::PODS, &user.namespace, &user.pod_name)?;
    if pod.uid() == user.at.pod_uid { Ok(pod) } else { Err(Error::NotFound(pod.key.to_string())) }
}

fn get(parts: &CsiServices, resource: ResourceId, namespace: &str, name: &str) -> Result<Object, Error> {
    let key = ObjectKey::new(resource, namespace, name);
    parts.objects.get(&key).map(|record| record.object()).ok_or_else(|| Error::NotFound(key.to_string()))
}

fn typed<T: Typed>(object: &Object) -> Result<T, Error> {
    object.typed().map_err(|error| Error::Config(error.to_string()))
}
