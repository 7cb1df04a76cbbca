//! Lists the certificates that the ACME client would order with changed settings, by running its planner.

use std::collections::BTreeSet;

use crate::client::snapshot::{add_if_served, object};
use crate::client::{Session, escape};
use crate::failure::Failure;
use crate::settings::{Settings, TableSchema, check_value};
use shoal_actors::settings::SettingsSchema as _;
use shoal_actors::tls_uses;
use shoal_kube::resource::id;
use shoal_plan::Snapshot;
use shoal_plan::cluster::settings::SettingValues;
use shoal_plan::cluster::status::printable;
use shoal_plan::cluster::worker_scope::gateway;
use shoal_plan::net::acme::planner;

/// The settings that decide which certificates are ordered.
pub const SETTINGS: [&str; 5] =
    ["acme.email", "acme.directory", "ingress.enabled", "ingress.default_certificate", "ingress.serve_nginx_class"];

/// Prints the certificates, unless `values` leave ACME off.
pub async fn list(session: &Session, values: &SettingValues) -> Result<(), Failure> {
    let mut values = values.clone();
    values.retain(|key, value| SETTINGS.contains(&key.as_str()) && check_value(key, value).is_ok());
    let settings =
        TableSchema.apply(&Settings::defaults()?.node, &SettingValues::new(), &values).map_err(Failure::new)?;
    if settings.acme.email.is_none() {
        return Ok(());
    }
    let mut snapshot = Snapshot::default();
    snapshot.set_input(settings.live_values());
    add_if_served(session, &mut snapshot, &[id::INGRESSES, id::INGRESS_CLASSES, id::NAMESPACES]).await?;
    add_if_served(session, &mut snapshot, gateway::RESOURCES).await?;
    let named = tls_uses(&snapshot).into_iter().map(|(_, secret, _)| secret);
    for key in named.chain(settings.ingress.default_certificate.clone()).collect::<BTreeSet<_>>() {
        let path = format!("/api/v1/namespaces/{}/secrets/{}", key.namespace, escape(&key.name));
        if let Some(secret) = session.find(&path).await? {
            snapshot.put(object(id::SECRETS, &secret));
        }
    }
    let jobs = planner::jobs(&snapshot, &settings.acme, tls_uses(&snapshot), &mut Vec::new());
    if jobs.is_empty() {
        println!("no host needs a certificate from the ACME server yet");
    } else {
        println!("these hosts get certificates from {}; a public CA publishes their names:", settings.acme.directory);
    }
    for job in jobs {
        for host in &job.hosts {
            println!("  {host} (Secret {}/{})", job.secret.namespace, printable(&job.secret.name));
        }
    }
    Ok(())
}
