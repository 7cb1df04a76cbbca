//! Set-up and tear-down of one volume. When and how often is decided by `plan::pod::volumes`.

use k8s_openapi::api::core::v1::Volume;

use super::context::PodContext;
use crate::agent::{mounter, spec};
use shoal_plan::pod::volumes::{self, MountedVolume, SHARED_MEMORY};
use shoal_plan::pod::{ActionFailure, ActionOutcome, claims};
use shoal_plan::storage::claim_name;
use shoal_runtime::Error;
use shoal_runtime::volume::{EphemeralDriver, MountPaths, NodeVolume, Publication, VolumeDriver as _, VolumeSpec};
use shoal_view::Stored as _;

/// Makes the volume `name` from its sources as they are now, or brings it up to date.
pub async fn set_up(site: &PodContext, name: &str) -> ActionOutcome {
    Box::pin(mount(site, name)).await.map_or_else(
        |error| {
            if volumes::is_device(&site.pod, name) {
                failure("FailedMapVolume", "MapVolume.SetUp", name, &error)
            } else {
                failure("FailedMount", "MountVolume.SetUp", name, &error)
            }
        },
        ActionOutcome::Mounted,
    )
}

/// Unmounts the volume `name`. No container of the pod runs any more.
pub async fn tear_down(site: &PodContext, name: &str) -> ActionOutcome {
    let result = Box::pin(async {
        EphemeralDriver(site.parts.volumes.clone()).unpublish(&NodeVolume::default(), &in_pod(site, name)).await?;
        mounter::tear_down(&site.parts.storage, site.uid(), Some(name)).await
    });
    result
        .await
        // A pod whose object is gone gets no event.
        .inspect_err(|error| tracing::warn!(volume = name, %error, "failed to unmount a volume"))
        .map_or_else(|error| failure("FailedUnmount", "UnmountVolume.TearDown", name, &error), |()| ActionOutcome::Done)
}

async fn mount(site: &PodContext, name: &str) -> Result<MountedVolume, Error> {
    if name == SHARED_MEMORY {
        return ephemeral(site, spec::shared_memory(&site.pod)).await;
    }
    let volume = volumes::used(&site.pod).find(|volume| volume.name == name);
    let volume = volume.ok_or_else(|| Error::Config("the pod has no such volume".to_owned()))?;
    let source = claims::source(&site.object, volume, &|key| Some(site.parts.objects.get(key)?.object()));
    if let Some(source) = source.map_err(Error::Config)? {
        return recorded(site, volume, &source).await;
    }
    let parts = &site.parts;
    let tokens = parts.tokens.of_volume(&parts.node.name, &*parts.clock, &site.pod, volume).await;
    let (tokens, refresh_at) = tokens.map_err(Error::Config)?;
    let (certificates, check_at) = super::certificates::project(site, volume).await.map_err(Error::Config)?;
    let refresh_at = refresh_at.into_iter().chain(check_at).min();
    let mut wanted = spec::volume(site, volume, &tokens).map_err(Error::Config)?;
    if let shoal_runtime::volume::VolumeKind::Files { files, .. } = &mut wanted.kind {
        files.extend(certificates);
    }
    Ok(MountedVolume { refresh_at, ..ephemeral(site, wanted).await? })
}

async fn ephemeral(site: &PodContext, VolumeSpec { name, kind, group }: VolumeSpec) -> Result<MountedVolume, Error> {
    let read_only = kind.is_read_only();
    let publication =
        Publication { at: in_pod(site, &name), read_only, group, content: Some(kind), ..Publication::default() };
    let published = EphemeralDriver(site.parts.volumes.clone()).publish(&NodeVolume::default(), &publication).await?;
    Ok(MountedVolume { path: published.path, read_only, ..MountedVolume::default() })
}

async fn recorded(site: &PodContext, volume: &Volume, source: &NodeVolume) -> Result<MountedVolume, Error> {
    volumes::check_mode(&site.pod, &volume.name, source.block).map_err(Error::Config)?;
    let (parts, key) = (&site.parts, &site.object.key);
    let context = site.pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let read_only =
        source.read_only || volume.persistent_volume_claim.as_ref().is_some_and(|claim| claim.read_only == Some(true));
    let mut publication = Publication {
        at: in_pod(site, &volume.name),
        namespace: key.namespace.to_string(),
        pod_name: key.name.to_string(),
        read_only,
        group: context.and_then(|context| u32::try_from(context.fs_group?).ok()),
        content: None,
    };
    let mut labelled = source.clone();
    if parts.node.machine.selinux && parts.runtime.selinux_problem().is_none() {
        labelled.selinux_context = spec::selinux::mount_context(&*parts.objects, &site.pod, &volume.name, source)?;
    }
    let source = &labelled;
    let claim = claim_name(&key.name, volume);
    let is_refresh = site.volumes.contains_key(&volume.name);
    let published = mounter::set_up(&parts.storage, source, claim, is_refresh, &mut publication).await?;
    if let Some(group) = publication.group.filter(|_| published.takes_group && !read_only && !source.block) {
        let always = context.and_then(|context| context.fs_group_change_policy.as_deref()) != Some("OnRootMismatch");
        parts.volumes.share(&publication.at, &published.path, group, always).await?;
    }
    Ok(MountedVolume { path: published.path, read_only, refresh_at: published.refresh_at, image_id: None })
}

fn in_pod(site: &PodContext, name: &str) -> MountPaths {
    MountPaths { pod_uid: site.uid().to_owned(), name: name.to_owned(), ..MountPaths::default() }
}

fn failure(reason: &'static str, step: &str, name: &str, error: &Error) -> ActionOutcome {
    ActionOutcome::Failed(ActionFailure { reason, message: format!("{step} failed for volume {name:?} : {error}") })
}
