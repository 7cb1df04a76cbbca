//! Builds the images of a project with the user's docker, podman or buildah, and pushes them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;
use tokio::io::AsyncWriteExt as _;

use super::deployed::{is_workload, service_of};
use super::local::{entries, service};
use crate::arguments::ClientFlags;
use crate::client::{JSON, Session};
use crate::failure::Failure;
use crate::image::{self, Engine, PushSource};
use shoal_compose::project::Project;
use shoal_compose::translate::{built_image, object_name};
use shoal_document::pointer::{at, is_true, list, text};

/// The keys of `build` whose values all three programs take as they are, with the flag for each.
const PLAIN_KEYS: [(&str, &str); 8] = [
    ("/args", "build-arg"),
    ("/cache_from", "cache-from"),
    ("/labels", "label"),
    ("/network", "network"),
    ("/shm_size", "shm-size"),
    ("/ssh", "ssh"),
    ("/tags", "tag"),
    ("/target", "target"),
];

/// Builds the images that `services` need. Returns the image of each service, pinned to its digest.
pub async fn build_and_push(
    flags: &ClientFlags,
    session: &Session,
    project: &Project,
    services: &[String],
    program: Option<&str>,
) -> Result<BTreeMap<String, String>, Failure> {
    let mut images = BTreeMap::new();
    for name in build_order(project, services) {
        let place = project.locate(&["services", name, "build"]);
        let failed = |failure: Failure| failure.context(&format!("{place}: failed to build service {name}"));
        let engine = select_engine(program).map_err(failed)?;
        // A laptop often has another architecture than the cluster, and a namespace user cannot list the nodes.
        let version = session.get("/version", JSON).await?;
        let command = build_command(engine.program(), project, name, text(&version, "/platform"));
        eprintln!("building {name} with {}", engine.program());
        run_build(command, text(service(project, name), "/build/dockerfile_inline")).await.map_err(failed)?;

        let users: Vec<_> = services.iter().filter(|user| built_by(project, user) == Some(name)).collect();
        if !users.is_empty() {
            let tag = local_tag(project, name);
            let source = PushSource::Local { engine, image: tag.clone() };
            let pushed = image::push(flags, &session.namespace, &source, Some(&tag)).await;
            let pushed = pushed.map_err(|failure| failure.context(&format!("service {name}")))?;
            let pinned = format!("{}@{}", pushed.reference, pushed.digest);
            images.extend(users.into_iter().map(|user| (user.clone(), pinned.clone())));
        }
    }
    Ok(images)
}

/// The images for `--no-build`: the build that a service runs now, or else its `image`.
pub fn previous_images(project: &Project, namespace: &str, live: &[Value]) -> BTreeMap<String, String> {
    let mut images = BTreeMap::new();
    for (name, definition) in entries(&project.model, "/services") {
        let Some(builder) = built_by(project, name) else { continue };
        let built = built_image(namespace, &project.name, builder);
        let label = object_name(name);
        let workload = live.iter().find(|object| is_workload(object) && service_of(object) == Some(label.as_str()));
        let container = workload.and_then(|workload| list(workload, "/spec/template/spec/containers").first());
        let running = container.map(|container| text(container, "/image")).filter(|image| image.starts_with(&built));
        let image = running.or(at(definition, "/image").as_str()).unwrap_or(&built);
        images.insert(name.clone(), image.to_owned());
    }
    images
}

/// The service that builds the image of this service: the service itself, or another with the same `image`.
fn built_by<'a>(project: &'a Project, name: &'a str) -> Option<&'a str> {
    let definition = service(project, name);
    if at(definition, "/build").is_object() {
        return Some(name);
    }
    let image = at(definition, "/image").as_str()?.trim_end_matches(":latest");
    entries(&project.model, "/services")
        .find(|(_, other)| {
            at(other, "/build").is_object() && text(other, "/image").trim_end_matches(":latest") == image
        })
        .map(|(name, _)| name.as_str())
}

/// The services to build, each after the services that can provide its base image.
fn build_order<'a>(project: &'a Project, services: &'a [String]) -> Vec<&'a str> {
    let mut order = Vec::new();
    let mut visited = BTreeSet::new();
    let mut pending: Vec<_> = services.iter().rev().map(|name| (name.as_str(), false)).collect();
    while let Some((name, is_expanded)) = pending.pop() {
        let Some(name) = built_by(project, name) else { continue };
        if is_expanded {
            order.push(name);
        } else if visited.insert(name) {
            let definition = service(project, name);
            let contexts = entries(definition, "/build/additional_contexts");
            let bases = contexts.filter_map(|(_, context)| context.as_str()?.strip_prefix("service:"));
            let dependencies = entries(definition, "/depends_on").filter(|(name, _)| services.contains(name));
            pending.push((name, true));
            pending.extend(bases.chain(dependencies.map(|(name, _)| name.as_str())).map(|name| (name, false)));
        }
    }
    order
}

fn build_command(program: &str, project: &Project, name: &str, cluster_platform: &str) -> Command {
    let definition = service(project, name);
    let build = at(definition, "/build");
    let context = text(build, "/context");
    let mut command = Command::new(program);
    command.arg("build").arg(format!("--tag={}", local_tag(project, name)));
    if program == "docker" {
        // An attestation holds the time of the build, so each build would have a new digest.
        command.env("BUILDX_NO_DEFAULT_ATTESTATIONS", "1");
    } else {
        // buildah caches nothing without --layers, and the OCI format ignores SHELL.
        command.args(["--layers", "--format=docker"]);
    }
    let image = at(definition, "/image").as_str().filter(|image| !image.contains('@'));
    command.args(image.map(|image| format!("--tag={image}")));
    command.arg(format!("--platform={}", select_platform(definition, cluster_platform)));
    match text(build, "/dockerfile") {
        _ if !text(build, "/dockerfile_inline").is_empty() => command.arg("--file=-"),
        // By default, podman and buildah also find a Containerfile.
        "" | "Dockerfile" => &mut command,
        file if Path::new(context).is_absolute() => command.arg("--file").arg(Path::new(context).join(file)),
        file => command.arg("--file").arg(file),
    };
    for (key, flag) in PLAIN_KEYS {
        command.args(flag_values(at(build, key)).iter().map(|value| format!("--{flag}={value}")));
    }
    command.args(is_true(build, "/no_cache").then_some("--no-cache"));
    command.args(is_true(build, "/pull").then_some(if program == "docker" { "--pull" } else { "--pull-always" }));
    for host in flag_values(at(build, "/extra_hosts")) {
        command.arg(format!("--add-host={}", host.replacen('=', ":", 1)));
    }
    for context in flag_values(at(build, "/additional_contexts")) {
        command.arg(match context.split_once("=service:") {
            Some((key, base)) => format!("--build-context={key}=docker-image://{}", local_tag(project, base)),
            None => format!("--build-context={context}"),
        });
    }
    for secret in list(build, "/secrets") {
        add_secret(&mut command, project, secret);
    }
    command.arg("--").arg(context);
    command
}

fn add_secret(command: &mut Command, project: &Project, secret: &Value) {
    let source = text(secret, "/source");
    let id = at(secret, "/target").as_str().unwrap_or(source).trim_start_matches("/run/secrets/");
    let definition = at(&project.model, &format!("/secrets/{source}"));
    if let Some(variable) = at(definition, "/environment").as_str() {
        // The value may come from .env. The prefix keeps it from setting a variable such as PATH.
        let passed = format!("BUILD_SECRET_{variable}");
        command.envs(project.environment.get(variable).map(|value| (&passed, value)));
        command.arg(format!("--secret=id={id},env={passed}"));
    } else {
        command.arg(format!("--secret=id={id},src={}", text(definition, "/file")));
    }
}

async fn run_build(command: Command, inline_dockerfile: &str) -> Result<(), Failure> {
    let mut command = tokio::process::Command::from(command);
    let mut child = command.stdin(Stdio::piped()).stdout(std::io::stderr()).spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // If the builder exits early, its status is the better error.
        let _ = input.write_all(inline_dockerfile.as_bytes()).await;
        let _ = input.flush().await;
    }
    let status = child.wait().await?;
    if status.success() { Ok(()) } else { Err(Failure::new(format!("the builder failed ({status})"))) }
}

fn select_engine(program: Option<&str>) -> Result<Engine, Failure> {
    let engine = Engine::installed().into_iter().find(|engine| program.is_none_or(|name| name == engine.program()));
    let wanted = program.unwrap_or("docker, podman or buildah");
    engine.ok_or_else(|| Failure::new(format!("cannot find {wanted} in PATH; install it, or pass --no-build")))
}

fn select_platform<'a>(definition: &'a Value, cluster_platform: &'a str) -> &'a str {
    let listed = || list(definition, "/build/platforms").iter().filter_map(Value::as_str);
    let preferred = listed().find(|platform| platform.starts_with(cluster_platform)).or_else(|| listed().next());
    at(definition, "/platform").as_str().or(preferred).unwrap_or(cluster_platform)
}

/// The values of a repeatable flag. A mapping gives `KEY=VALUE` for each key that has a value.
fn flag_values(value: &Value) -> Vec<String> {
    match value {
        Value::Null => Vec::new(),
        Value::String(text) => vec![text.clone()],
        Value::Array(items) => items.iter().flat_map(flag_values).collect(),
        Value::Object(fields) => {
            fields.iter().filter_map(|(key, value)| Some(format!("{key}={}", flag_values(value).pop()?))).collect()
        }
        other => vec![other.to_string()],
    }
}

/// `PROJECT-SERVICE:latest`: the name in the builder's store, and in the namespace.
fn local_tag(project: &Project, name: &str) -> String {
    built_image("default", &project.name, name).rsplit('/').take(1).collect()
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use serde_json::json;

    use super::*;
    use shoal_compose::load::load_text;
    use shoal_compose::translate::SERVICE_LABEL;

    const FILE: &str = "services:
  app:
    image: example/app
    build:
      context: app
      dockerfile: prod.Dockerfile
      args: [A=1, UNSET]
      platforms: [linux/arm64, linux/amd64]
      additional_contexts: {base: 'service:base'}
  base:
    build: {dockerfile_inline: FROM scratch, no_cache: true}
  worker: {image: 'example/app:latest'}
  db: {image: postgres}
";

    fn project() -> Project {
        load_text(FILE, Path::new("/shop")).unwrap()
    }

    #[test]
    fn compose_passes_build_keys_to_the_builder() {
        let arguments = |program: &str, name: &str| {
            let command = build_command(program, &project(), name, "linux/amd64");
            command.get_args().map(|word| word.to_str().unwrap()).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            arguments("docker", "app"),
            "build --tag=shop-app:latest --tag=example/app --platform=linux/amd64 --file /shop/app/prod.Dockerfile \
             --build-arg=A=1 --build-context=base=docker-image://shop-base:latest -- /shop/app"
        );
        assert_eq!(
            arguments("buildah", "base"),
            "build --tag=shop-base:latest --layers --format=docker --platform=linux/amd64 --file=- --no-cache -- /shop"
        );
    }

    #[test]
    fn compose_builds_a_shared_image_once_after_its_base() {
        assert_eq!(build_order(&project(), &["worker", "db", "app"].map(str::to_owned)), ["base", "app"]);
    }

    #[test]
    fn compose_without_a_build_keeps_the_running_image() {
        let pinned = "shoal.local/ns/shop-app:latest@sha256:1";
        let spec = json!({ "template": { "spec": { "containers": [{ "image": pinned }] } } });
        let live = json!({ "kind": "Deployment", "metadata": { "labels": { SERVICE_LABEL: "worker" } }, "spec": spec });
        let expected = json!({ "app": "example/app", "base": "shoal.local/ns/shop-base:latest", "worker": pinned });
        assert_eq!(json!(previous_images(&project(), "ns", &[live])), expected);
    }
}
