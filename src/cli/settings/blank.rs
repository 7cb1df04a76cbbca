//! What the settings are before the first layer.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use shoal_actors::settings::{
    AgentSettings, ApiSettings, BackupSettings, ControlSettings, IngressSettings, LiveSlot, LocalLayer, MeshSettings,
    NetworkSettings, NodeSettings, RegistrySettings, Reserves, RuntimeKind, StoreSettings,
};
use shoal_runtime::network::Cidr;

use super::{LogFormat, LogSettings, OidcLists, Settings, TableSchema};

impl Settings {
    /// Values that the defaults replace; a test checks that they set every one.
    pub(super) fn blank() -> Self {
        let nowhere = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let node = NodeSettings {
            programs: shoal_toolbox::APPLETS,
            data: PathBuf::new(),
            run: PathBuf::new(),
            listen: SocketAddr::new(nowhere, 0),
            name: String::new(),
            address: nowhere,
            other_address: None,
            runtime: RuntimeKind::Auto,
            containerd_socket: PathBuf::new(),
            cri: Default::default(),
            cni: Default::default(),
            sandboxes: Default::default(),
            cluster_domain: String::new(),
            network: blank_network(),
            ingress: IngressSettings::default(),
            acme: Default::default(),
            edge_log: Default::default(),
            no_controllers: false,
            api_only: false,
            registration: Default::default(),
            pod_security: Default::default(),
            mesh: MeshSettings {
                join: Vec::new(),
                token: None,
                zone: String::new(),
                certificate_lifetime: Duration::ZERO,
                peers: 0,
                patience: 0,
                advertise: Vec::new(),
            },
            control: ControlSettings::default(),
            store: StoreSettings::default(),
            backup: BackupSettings::default(),
            manifests: PathBuf::new(),
            history_max_bytes: 0,
            pushed_limit_bytes: 0,
            upgrade: Default::default(),
            undo: shoal_actors::settings::UndoSettings::default(),
            api: ApiSettings::default(),
            agent: blank_agent(),
            registries: RegistrySettings::default(),
            oidc: Vec::new(),
            live: LiveSlot::default(),
            local: LocalLayer { values: BTreeMap::new(), schema: &TableSchema },
        };
        Self {
            node,
            log: LogSettings { filter: String::new(), format: LogFormat::Auto },
            token_file: None,
            addresses: Vec::new(),
            oidc: OidcLists::default(),
            explicit: Vec::new(),
        }
    }
}

/// The agent's part of [`Settings::blank`].
fn blank_agent() -> AgentSettings {
    AgentSettings {
        max_pods: 0,
        limited_swap: false,
        kubelet_port: 0,
        parallel_pulls: 0,
        seccomp_default: true,
        allowed_sysctls: Vec::new(),
        devices: Default::default(),
        shutdown_grace: Duration::ZERO,
        reserves: Reserves::default(),
        deleted_logs: Default::default(),
        static_pods: PathBuf::new(),
    }
}

/// The network's part of [`Settings::blank`].
fn blank_network() -> NetworkSettings {
    NetworkSettings {
        pod_cidr: None,
        cluster_cidr: Cidr::nothing().into(),
        node_prefix: Default::default(),
        cloud: Default::default(),
        vxlan_port: 0,
        wireguard: Default::default(),
        routing: Default::default(),
        vxlan_sources: Vec::new(),
        routed_from: Vec::new(),
        source_check_exempt: Vec::new(),
        open_firewall: false,
        service_cidr: Cidr::nothing().into(),
        cluster_dns: None,
        load_balancer_pools: Vec::new(),
        drain_wait: Duration::ZERO,
        bridge: String::new(),
        nft_table: String::new(),
        mtu: 0,
    }
}
