//! Set-up and tear-down of one volume. When and how often is decided by `plan::pod::volumes`.

use super::perform::PodContext;
use crate::agent::spec;
use shoal_plan::pod::volumes::{self, MountedVolume, SHARED_MEMORY};
use shoal_plan::pod::{ActionFailure, ActionOutcome};
use shoal_runtime::Error;

/// Makes the volume `name` from its sources as they are now, or brings it up to date.
pub async fn set_up(site: &PodContext, name: &str) -> ActionOutcome {
    mount(site, name).await.map_or_else(|error| failure("FailedMount", &error), ActionOutcome::Mounted)
}

/// Unmounts the volume `name`. No container of the pod runs any more.
pub async fn tear_down(site: &PodContext, name: &str) -> ActionOutcome {
    let result = site.parts.volumes.tear_down(site.uid(), name).await;
    result.map_or_else(|error| failure("FailedUnmount", &error), |()| ActionOutcome::Done)
}

async fn mount(site: &PodContext, name: &str) -> Result<MountedVolume, Error> {
    let refused = |reason: String| Error::Config(format!("MountVolume.SetUp failed for volume {name:?} : {reason}"));
    let (wanted, refresh_at) = if name == SHARED_MEMORY {
        (spec::shared_memory(&site.pod), None)
    } else {
        let volume = volumes::used(&site.pod).find(|volume| volume.name == name);
        let volume = volume.ok_or_else(|| refused("the pod has no such volume".to_owned()))?;
        let (tokens, refresh_at) = site.parts.tokens.of_volume(site, volume).await.map_err(refused)?;
        (spec::volume(site, volume, &tokens).map_err(refused)?, refresh_at)
    };
    let path = site.parts.volumes.prepare(site.uid(), &wanted).await?;
    Ok(MountedVolume { path, read_only: wanted.kind.is_read_only(), refresh_at })
}

fn failure(reason: &'static str, error: &Error) -> ActionOutcome {
    ActionOutcome::Failed(ActionFailure { reason, message: error.to_string() })
}
