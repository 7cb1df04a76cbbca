//! Layers the cluster's values above a node's own, and checks them against each other.

use std::net::IpAddr;

use super::row::{SettingScope, Value};
use super::{Error, Origin, Settings, defaults, network, table};
use shoal_actors::settings::{NodeSettings, SettingsSchema};
use shoal_plan::cluster::settings::SettingValues;

/// The table of settings, for the layers below the command line.
pub struct TableSchema;

const DNS_PORT: u16 = 53;
/// The origin of cluster values in errors.
const STORED: Origin = Origin::Derived;

impl SettingsSchema for TableSchema {
    fn scope(&self, key: &str) -> Option<SettingScope> {
        table::find(key).map(|setting| setting.scope)
    }

    fn default_of(&self, key: &str) -> String {
        defaults::entries().iter().find(|entry| entry.key == key).map_or_default(|entry| entry.value.text())
    }

    fn is_same(&self, key: &str, one: &str, other: &str) -> bool {
        let parsed = |text: &str| {
            let mut settings = Settings::blank();
            settings.parse(key, &Value::One(text.to_owned()), &STORED).ok().map(|()| settings)
        };
        one == other || parsed(one).is_some_and(|one| Some(one) == parsed(other))
    }

    fn apply(
        &self,
        base: &NodeSettings,
        fixed: &SettingValues,
        values: &SettingValues,
    ) -> Result<NodeSettings, String> {
        layer(base, fixed, values).map_err(|error| error.reason())
    }
}

fn layer(base: &NodeSettings, fixed: &SettingValues, values: &SettingValues) -> Result<NodeSettings, Error> {
    if values.is_empty() {
        return Ok(base.clone());
    }
    let mut settings = Settings { node: base.clone(), ..Settings::blank() };
    let is_shared = |key: &str| matches!(TableSchema.scope(key), Some(SettingScope::Live | SettingScope::Restart));
    // The node's own values are parsed again because some settings are derived from several.
    for (key, local) in base.local.values.iter().filter(|(key, _)| is_shared(key)) {
        settings.parse(key, &Value::One(local.value.clone()), &STORED)?;
    }
    for (key, value) in values {
        if TableSchema.scope(key).is_some() && !is_shared(key) {
            return Err(Error::Syntax { origin: STORED, reason: format!("{key} cannot be changed in the cluster") });
        }
        settings.parse(key, &Value::One(value.clone()), &STORED)?;
    }
    settings.derive_shared()?;
    let vxlan_port = settings.node.network.vxlan_port;
    if vxlan_port != base.network.vxlan_port
        && [DNS_PORT, base.listen.port(), base.ingress.https_port].contains(&vxlan_port)
    {
        let reason = format!(
            "network.vxlan_port cannot be {vxlan_port}: the node uses that UDP port for DNS, `listen` or HTTP/3"
        );
        return Err(Error::Syntax { origin: STORED, reason });
    }
    if vxlan_port != base.network.vxlan_port
        && settings.node.network.wireguard.is_enabled
        && vxlan_port == base.network.wireguard.port
    {
        let reason = format!("network.vxlan_port cannot be {vxlan_port}: network.encryption uses that UDP port");
        return Err(Error::Syntax { origin: STORED, reason });
    }
    let mut founded = settings.clone();
    for (key, value) in fixed {
        founded.parse(key, &Value::One(value.clone()), &STORED)?;
    }
    // Until a node has joined, its ranges are only defaults.
    if !fixed.is_empty() {
        network::check_against_ranges(&founded.node)?;
    }
    Ok(settings.node)
}

/// Validates a complete set of cluster settings, as a node without values of its own would.
///
/// # Errors
/// A message for the user. `nodes` are the addresses of the cluster's nodes.
pub fn check(fixed: &SettingValues, values: &SettingValues, nodes: &[IpAddr]) -> Result<(), String> {
    let base = Settings::defaults().map_err(|error| error.to_string())?.node;
    let address = TableSchema.apply(&base, fixed, values)?.api.address;
    match address {
        Some(address) if nodes.contains(&address) => Err(format!(
            "api.address {address} is the address of a node; choose an unused address in the nodes' subnet"
        )),
        Some(address) if !nodes.is_empty() && nodes.iter().all(|node| node.is_ipv4() != address.is_ipv4()) => {
            Err(format!("no node has an address in the IP family of api.address {address}"))
        }
        _ => Ok(()),
    }
}
