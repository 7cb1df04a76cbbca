//! Resolves a container's `fileKeyRef` variables from the pod's volumes.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;

use k8s_openapi::api::core::v1::{Container, EnvVar, FileKeySelector};

use crate::agent::pod::context::PodContext;
use shoal_plan::pod::env_file::{self, EnvFile, MAX_BYTES};

/// Returns `container` with a literal value in place of each `fileKeyRef`, and without absent optional variables.
///
/// # Errors
/// If a file cannot be read or parsed, a required key is missing, or the size limit is exceeded.
pub async fn resolve<'a>(site: &PodContext, container: &'a Container) -> Result<Cow<'a, Container>, String> {
    let variables = container.env.as_deref().unwrap_or_default();
    if variables.iter().all(|variable| selector(variable).is_none()) {
        return Ok(Cow::Borrowed(container));
    }
    let mut files = BTreeMap::new();
    let mut remaining = MAX_BYTES;
    let mut env = Vec::new();
    for variable in variables {
        let Some(wanted) = selector(variable) else {
            env.push(variable.clone());
            continue;
        };
        let file = (&wanted.volume_name, &wanted.path);
        if !files.contains_key(&file) {
            let bytes = read(site, wanted, remaining + 1).await?;
            charge(&mut remaining, bytes.as_ref().map_or(0, Vec::len))?;
            files.insert(file, bytes.as_deref().map(EnvFile::parse));
        }
        if let Some(value) = env_file::select(files.get(&file).and_then(Option::as_ref), wanted)? {
            charge(&mut remaining, value.len())?;
            // `$$` keeps the value from being expanded.
            env.push(EnvVar { name: variable.name.clone(), value: Some(value.replace('$', "$$")), value_from: None });
        }
    }
    Ok(Cow::Owned(Container { env: Some(env), ..container.clone() }))
}

/// A volume that no container mounts is not set up, and has no files.
async fn read(site: &PodContext, wanted: &FileKeySelector, limit: usize) -> Result<Option<Vec<u8>>, String> {
    let FileKeySelector { path, volume_name, .. } = wanted;
    let Some(volume) = site.volumes.get(volume_name) else { return Ok(None) };
    let bytes = site.parts.volumes.read_file(&volume.path, Path::new(path), limit as u64).await;
    bytes.map_err(|error| format!("failed to read env file {path:?} of volume {volume_name:?}: {error}"))
}

fn charge(remaining: &mut usize, bytes: usize) -> Result<(), String> {
    let exceeded = || format!("the container's env files and their values exceed {} MiB", MAX_BYTES >> 20);
    *remaining = remaining.checked_sub(bytes).ok_or_else(exceeded)?;
    Ok(())
}

fn selector(variable: &EnvVar) -> Option<&FileKeySelector> {
    variable.value_from.as_ref()?.file_key_ref.as_ref()
}
