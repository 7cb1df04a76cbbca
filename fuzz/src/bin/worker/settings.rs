//! Empty node settings. The real defaults are in the command line's crate, which the fuzz targets do not build.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use shoal_actors::settings::{
    AgentSettings, LocalLayer, MeshSettings, NetworkSettings, NodeSettings, RuntimeKind, SettingsSchema,
};
use shoal_model::Cidr;
use shoal_plan::cluster::settings::{SettingScope, SettingValues};

struct NoSchema;

impl SettingsSchema for NoSchema {
    fn scope(&self, _: &str) -> Option<SettingScope> {
        None
    }

    fn default_of(&self, _: &str) -> String {
        String::new()
    }

    fn is_same(&self, _: &str, one: &str, other: &str) -> bool {
        one == other
    }

    fn apply(&self, base: &NodeSettings, _: &SettingValues, _: &SettingValues) -> Result<NodeSettings, String> {
        Ok(base.clone())
    }
}

/// The certificate issuers read only `api` from these.
pub fn blank() -> NodeSettings {
    let nowhere = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    NodeSettings {
        programs: &[],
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
        ingress: Default::default(),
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
        control: Default::default(),
        store: Default::default(),
        backup: Default::default(),
        manifests: PathBuf::new(),
        history_max_bytes: 0,
        pushed_limit_bytes: 0,
        upgrade: Default::default(),
        undo: Default::default(),
        api: Default::default(),
        agent: blank_agent(),
        registries: Default::default(),
        oidc: Vec::new(),
        live: Default::default(),
        local: LocalLayer { values: Default::default(), schema: &NoSchema },
    }
}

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
        reserves: Default::default(),
        deleted_logs: Default::default(),
        static_pods: PathBuf::new(),
    }
}

fn blank_network() -> NetworkSettings {
    NetworkSettings {
        pod_cidr: None,
        cluster_cidr: Cidr::nothing().into(),
        node_prefix: Default::default(),
        cloud: Default::default(),
        vxlan_port: 0,
        routed_from: Vec::new(),
        wireguard: Default::default(),
        routing: Default::default(),
        vxlan_sources: Vec::new(),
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
