//! The identity, health and features of a CRI runtime.
//!
//! A runtime ignores the fields of a request that it does not know. Every feature that older runtimes lack is therefore
//! checked here, so that no pod runs with less isolation than it requests.

use serde_json::Value;

use super::client::{CallError, CriClient};
use super::messages::runtime::{RuntimeConfigResponse, SYSTEMD, StatusRequest, StatusResponse, VersionResponse};
use crate::{ContainerSpec, Error, PodRuntimeSpec};
use shoal_model::SharedSort as _;
use shoal_node::handler::HandlerFeatures;

/// The runtime's responses at one time.
#[derive(Debug, Clone, Default)]
pub struct RuntimeProfile {
    /// Such as `containerd` or `cri-o`.
    pub name: String,
    pub version: String,
    /// Empty if the runtime is too old to report its handlers.
    pub handlers: Vec<HandlerFeatures>,
    /// The image of its sandboxes, if it reports it.
    pub sandbox_image: Option<String>,
    /// Why it cannot run containers.
    pub runtime_fault: Option<String>,
    /// Why it cannot set up the network of a pod.
    pub network_fault: Option<String>,
    pub has_strict_groups: bool,
}

impl RuntimeProfile {
    pub async fn read(client: &CriClient) -> Result<Self, Error> {
        let version: VersionResponse = match client.query("RuntimeService/Version", &()).await {
            Err(CallError::Unimplemented(cause)) => {
                return Err(Error::System(format!(
                    "{} does not serve CRI v1: {cause}; for containerd, remove `cri` from `disabled_plugins`",
                    client.socket.display()
                )));
            }
            version => version?,
        };
        let status = client.query("RuntimeService/Status", &StatusRequest { verbose: true }).await?;
        let config = match client.query("RuntimeService/RuntimeConfig", &()).await {
            Err(CallError::Unimplemented(_)) => RuntimeConfigResponse::default(),
            config => config?,
        };
        Ok(Self::new(version, status, &config))
    }

    fn new(version: VersionResponse, status: StatusResponse, config: &RuntimeConfigResponse) -> Self {
        // The verbose status is not specified. containerd and CRI-O both report their configuration in it.
        let settings: Value =
            status.info.get("config").and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        let conditions = status.status.unwrap_or_default().conditions;
        let fault = |kind: &str| {
            let failed = conditions.iter().find(|condition| condition.kind == kind && !condition.status)?;
            Some(format!("{kind}=false reason:{} message:{}", failed.reason, failed.message))
        };
        let uses_systemd = config
            .linux
            .as_ref()
            .map_or_else(|| settings_name_systemd(&settings), |linux| linux.cgroup_driver == SYSTEMD);
        let driver_fault = uses_systemd.then(|| {
            "the CRI runtime uses the systemd cgroup driver, and Shoal needs cgroupfs; set `SystemdCgroup = false` \
             for containerd, or `cgroup_manager = \"cgroupfs\"` and `conmon_cgroup = \"pod\"` for CRI-O"
                .to_owned()
        });
        let handlers = status.runtime_handlers.into_iter().map(|handler| {
            let features = handler.features.unwrap_or_default();
            HandlerFeatures {
                name: handler.name,
                recursive_read_only_mounts: features.recursive_read_only_mounts,
                user_namespaces: features.user_namespaces,
            }
        });
        let mut handlers: Vec<_> = handlers.collect();
        // CRI-O lists them in a random order, which would change the Node at every sync.
        handlers.shared_sort_by(|one, other| one.name.cmp(&other.name));
        Self {
            name: version.runtime_name,
            version: version.runtime_version.trim_start_matches('v').to_owned(),
            handlers,
            sandbox_image: settings.get("sandboxImage").and_then(Value::as_str).map(str::to_owned),
            runtime_fault: driver_fault.or_else(|| fault("RuntimeReady")),
            network_fault: fault("NetworkReady"),
            has_strict_groups: status.features.is_some_and(|features| features.supplemental_groups_policy),
        }
    }

    /// As `containerRuntimeVersion` shows it.
    pub fn label(&self) -> String {
        format!("{}://{}", self.name, self.version)
    }

    /// Fails if the runtime would ignore a part of the sandbox.
    pub fn check_sandbox(&self, sandbox: &PodRuntimeSpec) -> Result<(), Error> {
        let handler = self.handler(sandbox.handler.as_deref().unwrap_or_default());
        if sandbox.user_namespace.is_some() && !handler.is_some_and(|handler| handler.user_namespaces) {
            return Err(self.unsupported("`hostUsers: false`"));
        }
        Ok(())
    }

    /// Fails if the runtime would ignore a part of the container.
    pub fn check_container(&self, spec: &ContainerSpec, handler: &str) -> Result<(), Error> {
        let needs_recursive = spec.mounts.iter().any(|mount| mount.read_only && mount.read_only_below);
        let needs_images = spec.mounts.iter().any(|mount| mount.image.is_some());
        let needs_cdi = !spec.devices.cdi_names.is_empty();
        // CRI has no feature flags for the last two.
        let features = [
            ("`recursiveReadOnly`", needs_recursive, self.has_recursive_read_only(handler)),
            ("`supplementalGroupsPolicy: Strict`", spec.security.strict_groups, self.has_strict_groups),
            ("image volumes", needs_images, !self.precedes("containerd", (2, 1)) && !self.precedes("cri-o", (1, 31))),
            ("CDI devices", needs_cdi, !self.precedes("containerd", (1, 7))),
        ];
        match features.into_iter().find(|(_, is_needed, is_supported)| *is_needed && !is_supported) {
            Some((feature, ..)) => Err(self.unsupported(feature)),
            None => Ok(()),
        }
    }

    pub fn has_recursive_read_only(&self, handler: &str) -> bool {
        self.handler(handler).is_some_and(|handler| handler.recursive_read_only_mounts)
    }

    fn handler(&self, name: &str) -> Option<&HandlerFeatures> {
        self.handlers.iter().find(|handler| handler.name == name)
    }

    /// Whether this is a version of the runtime `name` before `release`.
    fn precedes(&self, name: &str, release: (u32, u32)) -> bool {
        let mut numbers = self.version.split('.').map(|number| number.parse::<u32>().ok());
        let own = numbers.next().flatten().zip(numbers.next().flatten());
        self.name == name && own.is_some_and(|own| own < release)
    }

    fn unsupported(&self, feature: &str) -> Error {
        Error::Config(format!("the CRI runtime {} {} does not support {feature}", self.name, self.version))
    }
}

/// containerd before 2.0 lacks `RuntimeConfig`.
fn settings_name_systemd(settings: &Value) -> bool {
    let handler = settings.pointer("/containerd/defaultRuntimeName").and_then(Value::as_str).unwrap_or_default();
    settings.pointer(&format!("/containerd/runtimes/{handler}/options/SystemdCgroup")) == Some(&Value::Bool(true))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cri::messages::runtime::LinuxRuntimeConfiguration;

    #[test]
    fn cri_detects_the_systemd_cgroup_driver() {
        for (reported, in_settings, is_fault) in
            [(Some(SYSTEMD), false, true), (Some(1), true, false), (None, true, true), (None, false, false)]
        {
            let runtimes = json!({ "crun": { "options": { "SystemdCgroup": in_settings } } });
            let settings = json!({ "containerd": { "defaultRuntimeName": "crun", "runtimes": runtimes } });
            let info = [("config".to_owned(), settings.to_string())].into();
            let linux = reported.map(|cgroup_driver| LinuxRuntimeConfiguration { cgroup_driver });
            let status = StatusResponse { info, ..StatusResponse::default() };
            let profile = RuntimeProfile::new(VersionResponse::default(), status, &RuntimeConfigResponse { linux });
            assert_eq!(profile.runtime_fault.is_some(), is_fault, "{reported:?} {in_settings}");
        }
    }
}
