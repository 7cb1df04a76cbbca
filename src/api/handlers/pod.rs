//! What log and exec need to know of a pod: where it runs, and which of its containers is meant.

use serde_json::Value;

use crate::gateway::ContainerRef;
use crate::request::route::RequestTarget;
use shoal_kube::status::Status;
use shoal_plan::pod::log;
use shoal_registry::{Registry, ResourceRef, parse};

/// Where a pod has its containers.
const CONTAINERS: [&str; 3] = ["/spec/containers", "/spec/initContainers", "/spec/ephemeralContainers"];

/// A pod, as read for a stream.
pub struct PodView {
    name: String,
    object: Value,
}

impl PodView {
    /// Reads the pod that a path names.
    pub async fn read(registry: &Registry, target: &RequestTarget) -> Result<Self, Status> {
        let name = target.name.clone().unwrap_or_default();
        let place = ResourceRef::object(&target.resource, &target.namespace, &name);
        let (record, _) = registry.get(&place, None).await?;
        Ok(Self { object: parse(&record.value)?, name })
    }

    /// Its node; empty while it has none.
    pub fn node(&self) -> &str {
        self.text("/spec/nodeName")
    }

    /// `Pending`, `Running`, ...
    pub fn phase(&self) -> &str {
        self.text("/status/phase")
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The container that is meant: the named one, or the only one.
    pub fn container(&self, asked: Option<&str>) -> Result<ContainerRef, Status> {
        let name = match asked {
            Some(name) => self.named(name)?,
            None => self.only()?,
        };
        Ok(ContainerRef { container: name.into(), ..self.whole() })
    }

    /// The pod, without any of its containers.
    pub fn whole(&self) -> ContainerRef {
        ContainerRef {
            node: self.node().into(),
            namespace: self.text("/metadata/namespace").into(),
            pod: self.name.clone(),
            pod_uid: self.text("/metadata/uid").into(),
            container: String::new(),
        }
    }

    /// Whether the container's first process has a terminal.
    pub fn has_terminal(&self, container: &str) -> bool {
        let all = CONTAINERS.iter().filter_map(|list| self.object.pointer(list)?.as_array()).flatten();
        let named = |found: &&Value| found.get("name").is_some_and(|name| name == container);
        all.into_iter().find(named).is_some_and(|found| found.get("tty") == Some(&Value::Bool(true)))
    }

    /// The incarnation of a container whose log is meant, or of the one before it; `None` where its node has not said anything yet.
    ///
    /// # Errors
    /// Why it has none.
    pub fn attempt(&self, container: &str, previous: bool) -> Result<Option<u32>, Status> {
        log::attempt(&self.object, container, previous).map_err(Status::bad_request)
    }

    fn named<'a>(&self, name: &'a str) -> Result<&'a str, Status> {
        if CONTAINERS.iter().any(|list| self.names(list).contains(&name)) {
            return Ok(name);
        }
        Err(Status::bad_request(format!("container {name} is not valid for pod {}", self.name)))
    }

    fn only(&self) -> Result<&str, Status> {
        let containers = self.names("/spec/containers");
        if let [only] = containers.as_slice() {
            return Ok(only);
        }
        let mut text = format!(
            "a container name must be specified for pod {}, choose one of: [{}]",
            self.name,
            containers.join(" ")
        );
        let init = self.names("/spec/initContainers");
        if !init.is_empty() {
            text = format!("{text} or one of the init containers: [{}]", init.join(" "));
        }
        let added = self.names("/spec/ephemeralContainers");
        if !added.is_empty() {
            text = format!("{text} or one of the ephemeral containers: [{}]", added.join(" "));
        }
        Err(Status::bad_request(text))
    }

    fn names(&self, list: &str) -> Vec<&str> {
        let list = self.object.pointer(list).and_then(Value::as_array).into_iter().flatten();
        list.filter_map(|container| container.get("name").and_then(Value::as_str)).collect()
    }

    fn text(&self, pointer: &str) -> &str {
        self.object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
    }
}
