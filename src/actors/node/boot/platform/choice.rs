//! Which container runtime a node uses. Its first start decides and notes it: what runs in one is not seen by the other, and
//! every pod would run twice.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Error, containerd_options, cri_options, embedded_options};
use crate::settings::{NodeSettings, RuntimeKind};
use shoal_mesh::identity::write_private;
use shoal_runtime::ContainerRuntime;
use shoal_runtime::containerd::Containerd;
use shoal_runtime::cri::CriRuntime;
use shoal_runtime::embedded::Embedded;
use shoal_world::World;

/// How long a daemon that has the node's pods may take to answer: it may start after the node.
const DAEMON_WITHIN: Duration = Duration::from_secs(60);
/// Wait between two tries.
const DAEMON_EVERY: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Engine {
    Containerd,
    Embedded,
    Cri,
}

impl Engine {
    const ALL: [Self; 3] = [Self::Containerd, Self::Embedded, Self::Cri];

    fn name(self) -> &'static str {
        match self {
            Self::Containerd => "containerd",
            Self::Embedded => "embedded",
            Self::Cri => "cri",
        }
    }

    async fn open(self, settings: &NodeSettings, world: &World) -> Result<Arc<dyn ContainerRuntime>, Error> {
        match self {
            Self::Containerd => Ok(Containerd::connect(containerd_options(settings), world.clone()).await?),
            Self::Cri => Ok(CriRuntime::open(cri_options(settings))?),
            Self::Embedded => Ok(Embedded::open(embedded_options(settings), world.clone())?),
        }
    }

    /// Opens the one that has the node's pods.
    async fn open_again(self, settings: &NodeSettings, world: &World) -> Result<Arc<dyn ContainerRuntime>, Error> {
        let until = Instant::now() + DAEMON_WITHIN;
        let mut told = false;
        loop {
            match self.open(settings, world).await {
                Err(error) if self == Self::Containerd && Instant::now() < until => {
                    if !std::mem::replace(&mut told, true) {
                        tracing::warn!(%error, "this node's pods run in containerd, which does not respond; waiting for it");
                    }
                    sleep(DAEMON_EVERY).await;
                }
                opened => return opened,
            }
        }
    }
}

/// The runtime that the settings ask for; with `auto` the one that the node has, at first containerd where a daemon answers.
///
/// # Errors
/// Where it does not answer, or another one has pods of this node.
pub async fn container_runtime(settings: &NodeSettings, world: &World) -> Result<Arc<dyn ContainerRuntime>, Error> {
    let former = former(settings)?;
    let wanted = match settings.runtime {
        RuntimeKind::Containerd => Some(Engine::Containerd),
        RuntimeKind::Embedded | RuntimeKind::Hollow => Some(Engine::Embedded),
        RuntimeKind::Cri => Some(Engine::Cri),
        RuntimeKind::Auto => former,
    };
    let (engine, runtime) = match wanted {
        Some(engine) if former == Some(engine) => (engine, engine.open_again(settings, world).await?),
        Some(engine) => {
            if let Some(former) = former {
                check_empty(former, engine, settings, world).await?;
            }
            // Only the first start needs a CRI runtime to respond: a wrong socket must not be recorded as the choice.
            if engine == Engine::Cri {
                cri_options(settings).probe().await?;
            }
            (engine, engine.open(settings, world).await?)
        }
        None => first(settings, world).await?,
    };
    if former != Some(engine) {
        write_private(&note(&settings.data), engine.name().as_bytes())?;
    }
    Ok(runtime)
}

/// The runtime that has the node's pods, whatever the settings ask for.
///
/// # Errors
/// Where it does not answer.
pub async fn runtime_of_pods(settings: &NodeSettings, world: &World) -> Result<Arc<dyn ContainerRuntime>, Error> {
    match former(settings)? {
        Some(former) => former.open(settings, world).await,
        None => container_runtime(settings, world).await,
    }
}

/// Lets the next start decide anew: the node has no pods any more.
///
/// # Errors
/// Where the file system refuses.
pub fn forget_runtime(settings: &NodeSettings) -> std::io::Result<()> {
    match std::fs::remove_file(note(&settings.data)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

async fn first(settings: &NodeSettings, world: &World) -> Result<(Engine, Arc<dyn ContainerRuntime>), Error> {
    match Engine::Containerd.open(settings, world).await {
        Ok(runtime) => Ok((Engine::Containerd, runtime)),
        Err(error) => {
            tracing::info!(%error, "containerd is not available; using the embedded runtime");
            Ok((Engine::Embedded, Engine::Embedded.open(settings, world).await?))
        }
    }
}

async fn check_empty(former: Engine, next: Engine, settings: &NodeSettings, world: &World) -> Result<(), Error> {
    let pods = former.open_again(settings, world).await?.sandboxes().await?.len();
    if pods == 0 {
        return Ok(());
    }
    let (former, next) = (former.name(), next.name());
    Err(shoal_runtime::Error::Config(format!(
        "{pods} pods of this node run in the {former} runtime, and {next} would start duplicates; stop them with \
         `shoal down`, then start the node with {next}"
    ))
    .into())
}

fn note(data: &Path) -> PathBuf {
    data.join("runtime.kind")
}

/// What was noted; of a node that an earlier release has started, the one that has pods.
fn former(settings: &NodeSettings) -> Result<Option<Engine>, Error> {
    match std::fs::read_to_string(note(&settings.data)) {
        Ok(text) => {
            let known = Engine::ALL.into_iter().find(|engine| engine.name() == text.trim());
            known.map(Some).ok_or_else(|| {
                let path = note(&settings.data);
                let reason =
                    format!("{} does not name a runtime; write `containerd`, `cri` or `embedded`", path.display());
                shoal_runtime::Error::Config(reason).into()
            })
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let has_pods = |pods: PathBuf| std::fs::read_dir(pods).is_ok_and(|mut pods| pods.next().is_some());
            let places = [settings.data.join("runtime/containerd/pods"), settings.run.join("pods")];
            Ok(Engine::ALL.into_iter().zip(places).find(|(_, pods)| has_pods(pods.clone())).map(|(engine, _)| engine))
        }
        Err(error) => Err(error.into()),
    }
}
