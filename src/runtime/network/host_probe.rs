//! Tries the links and rules of a node in a temporary network namespace. On the host, only kernel modules get loaded.

use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use rtnetlink::packet_route::link::LinkMessage;
use rtnetlink::{LinkBridge, LinkVeth, LinkVxlan};

use super::routes::{VXLAN_ID, VXLAN_PORT};
use super::services::{self, ServiceOptions};
use super::{Cidr, link, source_check};
use crate::Error;
use crate::nft::{self, NftTable};

/// The first probe loads a dozen kernel modules, possibly from an SD card.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The name of the tables and of the bridge.
const NAME: &str = "probe";

/// A part of the pod network that depends on the kernel or on `nft`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostFeature {
    /// The bridge and a pod's veth pair.
    PodLinks,
    /// The tables of host ports, masquerading and Services.
    Rules,
    /// The tunnel to other nodes.
    Vxlan,
    /// The table that checks the source addresses of pods.
    AntiSpoofing,
}

impl HostFeature {
    /// Sets the feature up, and blocks until that is done. Needs root.
    pub fn probe(self) -> Result<(), Error> {
        let failed = |error: std::io::Error| Error::System(format!("failed to start the probe: {error}"));
        // The namespace belongs to this thread, and the kernel deletes it afterwards.
        let thread = std::thread::Builder::new().spawn(move || -> Result<(), Error> {
            unshare(CloneFlags::CLONE_NEWNET).map_err(|error| {
                Error::System(format!("failed to create a network namespace ({error}), which needs CAP_SYS_ADMIN"))
            })?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
            let outcome = runtime.block_on(async { tokio::time::timeout(TIMEOUT, Box::pin(self.set_up())).await });
            outcome.map_err(|_| Error::System(format!("the probe took more than {} s", TIMEOUT.as_secs())))?
        });
        thread.map_err(failed)?.join().map_err(|_| Error::System("the probe panicked".to_owned()))?
    }

    async fn set_up(self) -> Result<(), Error> {
        match self {
            Self::PodLinks => {
                add_link("bridge", LinkBridge::new(NAME).build()).await?;
                add_link("veth", LinkVeth::new("outside", "inside").build()).await
            }
            Self::Rules => write_rules().await,
            Self::Vxlan => add_link("vxlan", LinkVxlan::new(NAME, VXLAN_ID).port(VXLAN_PORT).build()).await,
            Self::AntiSpoofing => nft::apply(&format!("table bridge {NAME} {{\n{}}}\n", source_check::FRAME)).await,
        }
    }
}

async fn add_link(module: &str, message: LinkMessage) -> Result<(), Error> {
    let handle = link::connect()?;
    handle.link().add(message).execute().await.map_err(|error| {
        let advice = format!("install the kernel module `{module}`, or reboot if the kernel was updated");
        Error::System(format!("failed to create a link ({error}); {advice}"))
    })
}

async fn write_rules() -> Result<(), Error> {
    let range = |text: &str| text.parse::<Cidr>().map_err(|_| Error::System(format!("invalid range {text}")));
    let cluster = range("10.244.0.0/16")?;
    let table = NftTable {
        name: NAME.to_owned(),
        bridge: NAME.to_owned(),
        tunnel: format!("{NAME}.vx"),
        tunnel_port: VXLAN_PORT,
        allows_foreign_sources: false,
        pods: range("10.244.0.0/28")?,
        cluster,
        api: None,
    };
    nft::apply(&table.replace(&[])).await?;
    let options = ServiceOptions {
        table: NAME.to_owned(),
        bridge: NAME.to_owned(),
        cluster: cluster.into(),
        services: range("10.96.0.0/16")?.into(),
        own_ports: vec![6443],
        pools: Vec::new(),
    };
    services::write_sample(&options).await
}
