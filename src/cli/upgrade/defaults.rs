//! Names the changed defaults that affect a cluster, for `shoal upgrade --dry-run`. It runs the planners of this binary.

use crate::client::{Session, snapshot};
use crate::failure::Failure;
use crate::settings::{Settings, TableSchema, check_value};
use shoal_actors::settings::SettingsSchema as _;
use shoal_controllers::rbac::pod_security;
use shoal_kube::resource::id;
use shoal_model::ResourceId;
use shoal_plan::Snapshot;
use shoal_plan::cluster::defaults::ClosedDefault;
use shoal_plan::cluster::settings::{self, SettingValues, encryption_default};
use shoal_plan::cluster::status::printable;
use shoal_plan::cluster::worker_scope::gateway;
use shoal_plan::net::{boundary, ingress::upgrade};
use shoal_plan::rights::delegation;

const RESOURCES: [ResourceId; 8] = [
    id::NODES,
    id::NAMESPACES,
    id::SERVICES,
    id::INGRESSES,
    id::INGRESS_CLASSES,
    id::ROLES,
    id::CLUSTER_ROLES,
    id::ROLE_BINDINGS,
];

/// Prints one line for each effect.
pub async fn print_effects(session: &Session) -> Result<(), Failure> {
    let mut objects = snapshot::read(session, RESOURCES.into_iter().chain(delegation::WORKLOADS)).await?;
    snapshot::add_if_served(session, &mut objects, gateway::RESOURCES).await?;
    let path = format!("/api/v1/namespaces/{}/configmaps/{}", settings::NAMESPACE, settings::NAME);
    if let Some(config_map) = session.find(&path).await? {
        objects.put(snapshot::object(id::CONFIG_MAPS, &config_map));
    }
    let mut values = delegation::stored_settings(&objects);
    values.retain(|key, value| key.starts_with("ingress.") && check_value(key, value).is_ok());
    let node = TableSchema.apply(&Settings::defaults()?.node, &SettingValues::new(), &values).map_err(Failure::new)?;
    objects.set_input(node.live_values());
    println!("these changed defaults affect this cluster; the changelog has the steps:");
    for line in list_effects(&objects) {
        println!("  {}", printable(&line));
    }
    Ok(())
}

fn list_effects(objects: &Snapshot) -> Vec<String> {
    let mut lines = encryption_default::upgrade_effects(objects);
    lines.extend(boundary::upgrade_effects(objects));
    let restrictions = [
        (ClosedDefault::ProxyBackends, upgrade::affected_backends(objects)),
        (ClosedDefault::HttpsRedirect, upgrade::affected_by_redirect(objects)),
        (ClosedDefault::PodSecurity, pod_security::list_affected(objects)),
    ];
    let pending = restrictions.into_iter().filter(|(restriction, _)| !restriction.is_in_force(objects));
    lines.extend(pending.flat_map(|(_, affected)| affected));
    lines
}
