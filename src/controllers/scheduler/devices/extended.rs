//! Extended resources that a DeviceClass backs: the ResourceClaim that the scheduler generates for them.

use k8s_openapi::api::core::v1::{Container, PodSpec};
use k8s_openapi::api::resource::v1::{DeviceClaim, DeviceRequest, ExactDeviceRequest};
use serde_json::{Value, json};

use super::index::DeviceIndex;
use crate::scheduler::demand::Demand;
use crate::scheduler::footprint::{amount, containers};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::SharedSort as _;
use shoal_plan::dra::EXTENDED_RESOURCE_ANNOTATION;
use shoal_plan::{Command, write};

/// The length to which Kubernetes cuts `generateName`, and that of the suffix.
const MAX_PREFIX_LENGTH: usize = 58;
const SUFFIX_LENGTH: usize = 5;

/// An extended resource that a pod requests, and the name of its DeviceClass.
pub(super) type BackedResource<'s> = (&'s str, &'s str);

/// The requests of a generated claim, and the containers that use them.
#[derive(Default)]
pub(super) struct ExtendedClaim {
    /// In name order.
    pub requests: Vec<GeneratedRequest>,
    /// The position among init containers and containers, the resource, and the name of the request.
    mappings: Vec<(usize, String, String)>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct GeneratedRequest {
    name: String,
    class: String,
    count: i64,
}

impl ExtendedClaim {
    /// Follows kube-scheduler: each long-running container gets its own devices. An init container reuses those of the
    /// containers that start after it, and all init containers share one request for the remainder.
    pub fn new(spec: &PodSpec, resources: &[BackedResource<'_>]) -> Self {
        let mut claim = Self::default();
        let inits = spec.init_containers.as_ref().map_or(0, Vec::len);
        for (resource, class) in resources {
            let mut lasting = Vec::new();
            let mut brief = Vec::new();
            for (at, container) in containers(spec).enumerate() {
                let is_brief = at < inits && container.restart_policy.as_deref() != Some("Always");
                let request = GeneratedRequest::of(at, container, resource, class).map(|request| (at, request));
                if is_brief { &mut brief } else { &mut lasting }.extend(request);
            }
            claim.add(resource, lasting, brief);
        }
        claim.requests.shared_sort_by(|a, b| a.name.cmp(&b.name));
        claim
    }

    pub fn spec(&self) -> DeviceClaim {
        let requests = self.requests.iter().map(|request| DeviceRequest {
            name: request.name.clone(),
            exactly: Some(ExactDeviceRequest {
                device_class_name: request.class.clone(),
                allocation_mode: Some("ExactCount".into()),
                count: Some(request.count),
                ..ExactDeviceRequest::default()
            }),
            first_available: None,
        });
        DeviceClaim { requests: Some(requests.collect()), ..DeviceClaim::default() }
    }

    pub fn create(&self, pod: &Object) -> Command {
        let owner = json!({
            "apiVersion": "v1", "kind": "Pod", "name": &*pod.key.name, "uid": pod.uid(), "controller": true,
        });
        let metadata = json!({
            "name": claim_name(pod), "annotations": { EXTENDED_RESOURCE_ANNOTATION: "true" }, "ownerReferences": [owner],
        });
        let body = json!({
            "apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim", "metadata": metadata,
            "spec": { "devices": self.spec() },
        });
        write::create(pod, id::RESOURCE_CLAIMS, body)
    }

    /// The pod's `status.extendedResourceClaimStatus`. `spec` must have the names of the containers.
    pub fn status(&self, pod: &Object, spec: &PodSpec) -> Value {
        let mappings = self.mappings.iter().filter_map(|(at, resource, request)| {
            let container = &containers(spec).nth(*at)?.name;
            Some(json!({ "containerName": container, "resourceName": resource, "requestName": request }))
        });
        json!({ "resourceClaimName": claim_name(pod), "requestMappings": mappings.collect::<Vec<_>>() })
    }

    fn add(&mut self, resource: &str, lasting: Vec<(usize, GeneratedRequest)>, brief: Vec<(usize, GeneratedRequest)>) {
        // `None` stands for the request that the init containers share.
        let mut used: Vec<(usize, Option<&String>)> = lasting.iter().map(|(at, one)| (*at, Some(&one.name))).collect();
        let mut shared: Option<GeneratedRequest> = None;
        for (at, mut request) in brief {
            for (_, later) in lasting.iter().filter(|(other, _)| *other > at) {
                if request.count > 0 {
                    request.count -= later.count;
                    used.push((at, Some(&later.name)));
                }
            }
            if request.count > 0 {
                used.push((at, None));
                shared = shared.filter(|shared| shared.count >= request.count).or(Some(request));
            }
        }
        for (at, name) in used {
            let name = name.or(shared.as_ref().map(|shared| &shared.name));
            self.mappings.extend(name.map(|name| (at, resource.to_owned(), name.clone())));
        }
        self.requests.extend(lasting.into_iter().map(|(_, request)| request).chain(shared));
    }
}

impl GeneratedRequest {
    /// The generated part of the requests of a stored claim. Admission may have added other fields.
    pub fn all_of(claim: &DeviceClaim) -> Vec<Self> {
        let read = |request: &DeviceRequest| {
            let exactly = request.exactly.as_ref()?;
            Some(Self { name: request.name.clone(), class: exactly.device_class_name.clone(), count: exactly.count? })
        };
        claim.requests.iter().flatten().filter_map(read).collect()
    }

    fn of(at: usize, container: &Container, resource: &str, class: &str) -> Option<Self> {
        let stated = container.resources.as_ref()?;
        let list = [&stated.requests, &stated.limits].into_iter().flatten().find(|list| list.contains_key(resource))?;
        let count = amount(Some(list), resource).filter(|count| *count > 0)?;
        let position = list.keys().position(|name| name == resource)?;
        Some(Self { name: format!("container-{at}-request-{position}"), class: class.to_owned(), count })
    }
}

/// The extended resources of a pod that a DeviceClass backs, in name order.
pub(super) fn backed_resources<'s>(demand: &'s Demand, index: &'s DeviceIndex) -> Vec<BackedResource<'s>> {
    let requested = demand.footprint.extras().extended.iter().filter(|(_, count)| **count > 0);
    requested.filter_map(|(name, _)| Some((name.as_str(), index.class_for_resource(name)?))).collect()
}

/// The suffix comes from the pod's uid, so that a repeated plan creates no second claim.
pub(super) fn claim_name(pod: &Object) -> String {
    let prefix = format!("{}-extended-resources-", pod.key.name);
    let suffix = pod.uid().chars().rev().filter(char::is_ascii_alphanumeric).take(SUFFIX_LENGTH);
    prefix.chars().take(MAX_PREFIX_LENGTH).chain(suffix).collect()
}
