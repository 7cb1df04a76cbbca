//! State of one pull: its configuration, the credentials for each endpoint, HTTP clients and its download slot.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::Url;
use tokio::sync::{OnceCell, OwnedSemaphorePermit};
use tokio::time::{Instant, timeout, timeout_at};

use super::failure::{PullFailure, authority};
use super::provider::EXEC_TIMEOUT;
use super::registries::{Registries, RegistryConfig};
use super::settings::{Endpoint, RegistryHost, is_loopback, registry_name};
use super::tls::HostTls;
use crate::PullAuth;
use crate::images::progress::TransferCounter;
use shoal_world::task::spawn_blocking;

const USER_AGENT: &str = concat!("shoal/", env!("CARGO_PKG_VERSION"));
/// Time limit for a connection, including its TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// A pull that waits this long for a registry releases its download slot, and continues without.
const SLOT_IDLE_TIME: Duration = Duration::from_secs(2);
/// A pull releases its download slot after this time in any case.
const SLOT_TIME: Duration = Duration::from_mins(2);
/// Maximum number of HTTP clients that a pull caches. Redirects may lead to any number of hosts.
const MAX_CLIENTS: usize = 32;
/// Maximum number of configuration problems in an error.
const MAX_PROBLEMS: usize = 4;

/// One pull. It is never shared between pods with different credentials.
pub(super) struct PullSession {
    pub registries: Arc<Registries>,
    pub config: RegistryConfig,
    pub progress: Arc<TransferCounter>,
    pod_auth: Option<PullAuth>,
    /// Clients by endpoint and by the host that they connect to.
    clients: Mutex<BTreeMap<(String, String), reqwest::Client>>,
    problems: Mutex<Vec<String>>,
    /// Set by the first layer download; empty again once the slot is released.
    slot: OnceCell<Mutex<Option<(Instant, OwnedSemaphorePermit)>>>,
}

impl PullSession {
    pub async fn start(
        registries: &Arc<Registries>,
        reference: &str,
        pod_auth: Option<&PullAuth>,
    ) -> Result<Arc<Self>, PullFailure> {
        let loader = Arc::clone(registries);
        let config = blocking(move || loader.load()).await?;
        Ok(Arc::new(Self {
            registries: Arc::clone(registries),
            problems: Mutex::new(config.problems.clone()),
            config,
            progress: TransferCounter::of_pull(reference),
            pod_auth: pod_auth.cloned(),
            clients: Mutex::default(),
            slot: OnceCell::new(),
        }))
    }

    /// The credentials to try at an endpoint, in order; `None` is an anonymous attempt.
    ///
    /// The pod's credentials are for the registry in the image's name. A mirror gets only those that name its own host.
    pub async fn credentials(&self, endpoint: &Endpoint) -> Vec<Option<PullAuth>> {
        let pod_auth = self.pod_auth.clone().filter(|_| endpoint.mirror_of.is_none());
        let anonymous = pod_auth.is_none().then_some(None);
        let image = format!("{}/{}", endpoint.host, endpoint.repository);
        let mut found: Vec<PullAuth> = pod_auth.into_iter().collect();
        found.extend(self.configured_credentials(self.config.settings.host(&endpoint.host)).await);
        found.extend(self.config.docker_config.endpoint_credentials(&image));
        if let Some(bin_dir) = &self.config.settings.credential_provider_bin_dir {
            for provider in &self.config.providers {
                match self.idle(provider.credentials(bin_dir, &image, EXEC_TIMEOUT)).await {
                    Ok(provided) => found.extend(provided),
                    Err(problem) => self.report(problem),
                }
            }
        }
        found.dedup();
        found.into_iter().map(Some).chain(anonymous).collect()
    }

    async fn configured_credentials(&self, host: RegistryHost) -> Option<PullAuth> {
        let password = match host.password_file {
            None => host.password?.0,
            Some(path) => {
                let read = move || {
                    shoal_world::text_file::read(&path)
                        .map_err(|error| format!("password_file {}: {error}", path.display()))
                };
                let text = blocking(read).await.ok()?.map_err(|problem| self.report(problem)).ok()?;
                text.trim_end_matches(['\r', '\n']).to_owned()
            }
        };
        Some(PullAuth { username: host.username.unwrap_or_default(), password })
    }

    /// The client for a request to `url` on behalf of `endpoint`. It follows no redirects.
    pub async fn http(&self, endpoint: &Endpoint, url: &Url) -> Result<reqwest::Client, PullFailure> {
        let host = registry_name(&authority(url)).unwrap_or_default();
        let key = (endpoint.host.clone(), host.clone());
        if let Some(client) = self.clients.lock().get(&key) {
            return Ok(client.clone());
        }
        let invalid = |error: &dyn std::error::Error| PullFailure::Connect(format!("cannot set up TLS: {error}"));
        let tls = self.tls(endpoint, &host).await?;
        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls.client_config(&self.config.system_trust).map_err(|error| invalid(&error))?)
            .user_agent(USER_AGENT)
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT);
        if is_loopback(&host) {
            builder = builder.no_proxy();
        }
        let client = builder.build().map_err(|error| invalid(&error))?;
        let mut clients = self.clients.lock();
        if clients.len() < MAX_CLIENTS {
            clients.insert(key, client.clone());
        }
        Ok(client)
    }

    /// A token server or redirect target without TLS settings of its own is trusted like the endpoint that named it.
    async fn tls(&self, endpoint: &Endpoint, host: &str) -> Result<HostTls, PullFailure> {
        let settings = &self.config.settings;
        let is_endpoint = host.trim_end_matches(":443") == endpoint.host.trim_end_matches(":443");
        let has_own = !is_endpoint && settings.own_table(host).is_some_and(RegistryHost::has_tls_settings);
        let table = settings.host(if has_own { host } else { &endpoint.host });
        let (tls, problems) = blocking(move || {
            let mut problems = Vec::new();
            (HostTls::load(&table, &mut problems), problems)
        })
        .await?;
        problems.into_iter().for_each(|problem| self.report(problem));
        Ok(if is_endpoint || has_own { tls } else { tls.without_identity() })
    }

    fn report(&self, problem: String) {
        let mut problems = self.problems.lock();
        if !problems.contains(&problem) {
            tracing::warn!(%problem, "pulling without part of the registry configuration");
            // Problems of this pull come before those of files that may concern other registries.
            problems.insert(0, problem);
        }
    }

    /// The configuration problems, as a suffix for an error message.
    pub fn problems(&self) -> String {
        self.problems.lock().iter().take(MAX_PROBLEMS).map(|problem| format!("; note: {problem}")).collect()
    }

    /// Waits for a download slot. Returns at once if this pull has had one.
    pub async fn acquire_slot(&self) {
        let acquire = || async {
            let permit = Arc::clone(&self.registries.download_slots).acquire_owned().await;
            Mutex::new(permit.ok().map(|permit| (Instant::now(), permit)))
        };
        self.slot.get_or_init(acquire).await;
    }

    /// Awaits `work`, and releases the download slot if that takes long.
    pub async fn idle<T>(&self, work: impl Future<Output = T>) -> T {
        self.idle_since(Instant::now(), work).await
    }

    async fn idle_since<T>(&self, since: Instant, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        let result = timeout_at(since + SLOT_IDLE_TIME, &mut work).await;
        if let Some(slot) = self.slot.get() {
            slot.lock().take_if(|(acquired, _)| result.is_err() || acquired.elapsed() > SLOT_TIME);
        }
        match result {
            Ok(result) => result,
            Err(_) => work.await,
        }
    }

    /// Awaits a network operation with `url`. Fails if `limit` has passed since `last_progress`.
    pub async fn network<T>(
        &self,
        url: &Url,
        last_progress: Instant,
        limit: Duration,
        work: impl Future<Output = reqwest::Result<T>>,
    ) -> Result<T, PullFailure> {
        match timeout(limit.saturating_sub(last_progress.elapsed()), self.idle_since(last_progress, work)).await {
            Ok(result) => result.map_err(|error| PullFailure::transport(error, url)),
            Err(_) => Err(PullFailure::Stalled { host: authority(url), after: limit }),
        }
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, PullFailure> {
    spawn_blocking(work).await.map_err(|error| PullFailure::Disk(error.into()))
}
