//! `shoal plan`: previews an apply. The server makes a dry run of each object; [`Planners`] then predicts the
//! effect on pods, and evaluates admission policies and Pod Security labels on the existing objects.

mod custom_resource;
pub mod diff;

use std::collections::BTreeSet;
use std::process::ExitCode;

use serde_json::Value;

use super::apply::ApplyTarget;
use super::arguments::planning::PlanFlags;
use super::client::resources::{self, Resource};
use super::client::{self, Session, manifest};
use super::explain::Planners;
use super::failure::Failure;
use super::get::table::ObjectTable;
use shoal_document::pointer::{set, text};
use shoal_model::explain::PodForecast;

/// The results of the dry runs so far.
#[derive(Default)]
struct Changes {
    /// The created and changed objects.
    objects: Vec<Value>,
    new_namespaces: BTreeSet<String>,
    /// Every object of the manifests, as it would be stored.
    planned: Vec<Value>,
}

/// Runs the command.
pub fn run(flags: &PlanFlags, planners: &dyn Planners) -> Result<ExitCode, Failure> {
    client::run(async {
        let manifests = manifest::read(&flags.files, &flags.manifests).await?;
        let session = Session::open(&flags.client).await?;
        let served = resources::discover_all_versions(&session).await?;
        let mut changes = Changes::default();
        for (manifest, definition) in manifest::with_definitions(&manifests) {
            if resources::of_object(&served, &manifest.object).is_some_and(|resource| resource.namespaced) {
                manifest.warn_of_other_namespace(&flags.client);
            }
            let mut tried = dry_run(&session, &served, &manifest.object, &mut changes).await;
            if let Some(definition) = definition.filter(|definition| tried.is_err() && is_changed(definition, &changes))
            {
                tried = custom_resource::preview(&session, definition, manifest, planners).await;
                changes.planned.push(in_namespace(&manifest.object, &session.namespace));
            }
            tried.map_err(|failure| failure.context(&manifest.place))?;
        }
        print_forecast(planners.forecast(&session, changes.objects).await?);
        let mut reports = Vec::new();
        let previewed = planners.preview_policies(&session, &served, &changes.planned, &mut reports).await;
        for report in reports {
            println!("\n{report}");
        }
        previewed.map(|()| ExitCode::SUCCESS)
    })
}

/// Whether the manifests create or change a CustomResourceDefinition.
fn is_changed(definition: &manifest::Manifest, changes: &Changes) -> bool {
    let name = text(&definition.object, "/metadata/name");
    changes
        .objects
        .iter()
        .any(|object| text(object, "/metadata/name") == name && text(object, "/kind") == "CustomResourceDefinition")
}

/// A copy of `object` that is in `namespace`, unless it names another one.
fn in_namespace(object: &Value, namespace: &str) -> Value {
    let mut object = object.clone();
    if text(&object, "/metadata/namespace").is_empty() {
        object.get_mut("metadata").into_iter().for_each(|metadata| set(metadata, "namespace", namespace));
    }
    object
}

async fn dry_run(session: &Session, served: &[Resource], object: &Value, changes: &mut Changes) -> Result<(), Failure> {
    let target = ApplyTarget::of(session, served, object)?;
    let namespace = if target.resource.namespaced { &target.namespace } else { "" };
    let mut fields = Vec::new();
    let (outcome, after) = if changes.new_namespaces.contains(namespace) {
        ("created (not validated: its namespace is new)", in_namespace(object, namespace))
    } else {
        let before = session.find(&target.path).await?;
        let (_, after) = target.apply(session, object, "force=true&dryRun=All").await?;
        fields.extend(before.iter().flat_map(|before| diff::changed_fields(before, &after)));
        let outcome = match before {
            None => "created",
            Some(_) if fields.is_empty() => "unchanged",
            Some(_) => "configured",
        };
        (outcome, after)
    };
    println!("{} would be {outcome}", target.resource.qualified(&target.name));
    for line in &fields {
        println!("  {line}");
    }
    if outcome == "created" && target.resource.group.is_empty() && target.resource.kind == "Namespace" {
        changes.new_namespaces.insert(target.name.clone());
    }
    changes.planned.push(after.clone());
    if outcome != "unchanged" && can_affect_pods(&after) {
        changes.objects.push(after);
    }
    Ok(())
}

/// Secrets and ConfigMaps can be large and have no effect on pods. The scheduler's configuration is in kube-system.
fn can_affect_pods(object: &Value) -> bool {
    match text(object, "/kind") {
        "Secret" => false,
        "ConfigMap" => text(object, "/metadata/namespace") == "kube-system",
        _ => true,
    }
}

fn print_forecast(forecast: PodForecast) {
    let rows: Vec<_> = forecast.changes.into_iter().map(|row| vec![row.pod, row.change, row.node]).collect();
    if !rows.is_empty() {
        print!("\n{}", ObjectTable::plain(&["pod", "would be", "node"], rows).render(false));
    } else if forecast.evicted_elsewhere == 0 {
        println!("\nNo pod would change.");
    }
    if forecast.evicted_elsewhere > 0 {
        println!("Pods in other namespaces that would be evicted: {}", forecast.evicted_elsewhere);
    }
    if !forecast.settled {
        println!("The preview reached its limit before the controllers finished; more pods would change.");
    }
}
