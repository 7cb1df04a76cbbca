//! The part of a pod that the scheduler reads. The rest of its JSON is skipped, and what is kept stays text until it is needed.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodSpec;
use serde::Deserialize;
use serde::de::{DeserializeOwned, Error as _};

use shoal_kube::Typed as _;
use shoal_kube::json::{Reader, close, write_key};
use shoal_kube::object::{DecodeError, Object};
use shoal_model::CollectTree as _;

const KEPT_OF_SPECS: &[&str] = &[
    "activeDeadlineSeconds", "affinity", "hostNetwork", "hostUsers", "nodeSelector", "os", "overhead", "preemptionPolicy", "priority",
    "resources", "schedulerName", "schedulingGates", "tolerations", "topologySpreadConstraints",
];
const KEPT_OF_CONTAINERS: &[&str] = &["image", "ports", "resources", "restartPolicy", "restartPolicyRules"];
const KEPT_OF_VOLUMES: &[&str] = &["ephemeral", "name", "persistentVolumeClaim"];
/// Initial capacity of [`PodSummary::spec`].
const USUAL_BYTES: usize = 1 << 10;

/// The parts of a pod that have been read so far.
#[derive(Default)]
struct Excerpt {
    /// An unfinished JSON object, in which a comma follows each member.
    spec: Vec<u8>,
    has_own_claims: bool,
    claims: Vec<ClaimEntry>,
    status: Status,
}

#[derive(Default)]
struct ClaimEntry {
    name: Option<String>,
    resource_claim_name: Option<String>,
}

#[derive(Default)]
struct Status {
    nominated_node_name: Option<String>,
    resource_claim_statuses: Vec<ClaimEntry>,
    extended_resource_claim_status: ClaimEntry,
}

/// What the scheduler reads of one version of a pod.
pub(super) struct PodSummary {
    /// The JSON of a `PodSpec`; the same text for pods of one template.
    pub spec: String,
    /// The node on which other pods were preempted for it.
    pub nominated: Option<String>,
    /// Whether it has claims that are named after it.
    pub has_own_claims: bool,
    /// `None` if it refers to no ResourceClaim.
    pub resource_claims: Option<ClaimNames>,
}

/// The ResourceClaims that a pod refers to.
#[derive(Default)]
pub(super) struct ClaimNames {
    /// For the entries of `spec.resourceClaims`, each with whether it was generated for the pod.
    pub listed: Vec<(String, bool)>,
    /// Whether a claim has yet to be generated from its template.
    pub is_incomplete: bool,
    /// The claim for extended resources that the status names.
    pub extended: Option<String>,
}

impl ClaimNames {
    fn read(entries: Vec<ClaimEntry>, status: &Status) -> Option<Self> {
        let extended = status.extended_resource_claim_status.resource_claim_name.clone();
        if entries.is_empty() && extended.is_none() {
            return None;
        }
        let mut names = Self { extended, ..Self::default() };
        // In reverse, so that the first status of a name counts.
        let statuses = status.resource_claim_statuses.iter().rev();
        let statuses: BTreeMap<&str, &ClaimEntry> =
            statuses.map(|one| (one.name.as_deref().unwrap_or_default(), one)).collect_tree();
        for entry in entries {
            let generated = statuses.get(entry.name.as_deref().unwrap_or_default());
            match (entry.resource_claim_name, generated) {
                (Some(name), _) => names.listed.push((name, false)),
                (None, Some(one)) => names.listed.extend(one.resource_claim_name.clone().map(|name| (name, true))),
                (None, None) => names.is_incomplete = true,
            }
        }
        Some(names)
    }

    pub fn all(&self) -> impl Iterator<Item = &String> {
        self.listed.iter().map(|(name, _)| name).chain(&self.extended)
    }
}

impl PodSummary {
    pub fn read(pod: &Object) -> Result<Self, DecodeError> {
        pod.read_with(|json| Self::from_json(json).ok_or_else(|| serde_json::Error::custom("the object is not a pod")))
    }

    fn from_json(json: &[u8]) -> Option<Self> {
        let mut excerpt = Excerpt { spec: Vec::with_capacity(USUAL_BYTES), ..Excerpt::default() };
        excerpt.spec.push(b'{');
        Reader::new(str::from_utf8(json).ok()?).each_field(&mut |reader, part| match part {
            "spec" => reader.each_field(&mut |reader, name| excerpt.read_spec_field(reader, name)),
            "status" => reader.each_field(&mut |reader, name| excerpt.status.read_field(reader, name)),
            _ => reader.value_text().map(drop),
        })?;
        close(&mut excerpt.spec, b'}');
        Some(Self {
            has_own_claims: excerpt.has_own_claims,
            spec: String::from_utf8(excerpt.spec).ok()?,
            resource_claims: ClaimNames::read(excerpt.claims, &excerpt.status),
            nominated: excerpt.status.nominated_node_name.filter(|node| !node.is_empty()),
        })
    }
}

impl Excerpt {
    fn read_spec_field(&mut self, reader: &mut Reader<'_>, name: &str) -> Option<()> {
        if !matches!(name, "containers" | "initContainers" | "volumes" | "resourceClaims") {
            return self.copy_field(reader, name, KEPT_OF_SPECS).map(drop);
        }
        if reader.skip("null").is_some() {
            return Some(());
        }
        self.write_field(name, "[");
        reader.each_item(&mut |reader| match name {
            "volumes" => self.copy_volume(reader),
            // The list stays empty, so that pods that differ only in the names of their claims are one group.
            "resourceClaims" => ClaimEntry::read(reader).map(|entry| self.claims.push(entry)),
            _ => self.copy_container(reader),
        })?;
        self.end(b']');
        Some(())
    }

    fn copy_container(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        self.spec.push(b'{');
        reader.each_field(&mut |reader, name| self.copy_field(reader, name, KEPT_OF_CONTAINERS).map(drop))?;
        self.end(b'}');
        Some(())
    }

    /// Omits a volume without a PersistentVolumeClaim.
    fn copy_volume(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        let start = self.spec.len();
        let mut has_claim = false;
        self.spec.push(b'{');
        reader.each_field(&mut |reader, name| {
            if self.copy_field(reader, name, KEPT_OF_VOLUMES)? {
                has_claim |= name != "name";
                self.has_own_claims |= name == "ephemeral";
            }
            Some(())
        })?;
        self.end(b'}');
        if !has_claim {
            self.spec.truncate(start);
        }
        Some(())
    }

    /// Advances past the value of a field, and returns whether it was copied.
    fn copy_field(&mut self, reader: &mut Reader<'_>, name: &str, kept: &[&str]) -> Option<bool> {
        let value = reader.value_text()?;
        let is_kept = kept.contains(&name) && value != "null";
        if is_kept {
            self.write_field(name, value);
            self.spec.push(b',');
        }
        Some(is_kept)
    }

    fn write_field(&mut self, name: &str, value: &str) {
        write_key(&mut self.spec, name);
        self.spec.extend_from_slice(value.as_bytes());
    }

    fn end(&mut self, bracket: u8) {
        close(&mut self.spec, bracket);
        self.spec.push(b',');
    }
}

impl Status {
    fn read_field(&mut self, reader: &mut Reader<'_>, name: &str) -> Option<()> {
        match name {
            "nominatedNodeName" => read_text(reader, &mut self.nominated_node_name),
            "resourceClaimStatuses" => {
                reader.each_item(&mut |reader| ClaimEntry::read(reader).map(|entry| self.resource_claim_statuses.push(entry)))
            }
            "extendedResourceClaimStatus" => ClaimEntry::read(reader).map(|entry| self.extended_resource_claim_status = entry),
            _ => reader.value_text().map(drop),
        }
    }
}

impl ClaimEntry {
    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let mut entry = Self::default();
        reader.each_field(&mut |reader, name| match name {
            "name" => read_text(reader, &mut entry.name),
            "resourceClaimName" => read_text(reader, &mut entry.resource_claim_name),
            _ => reader.value_text().map(drop),
        })?;
        Some(entry)
    }
}

fn read_text(reader: &mut Reader<'_>, text: &mut Option<String>) -> Option<()> {
    *text = reader.value(0)?.as_str().map(str::to_owned);
    Some(())
}

/// A pod's spec, with only the fields that decide where it may go.
pub(super) fn typed(pod: &Object) -> Result<PodSpec, DecodeError> {
    PodSpec::from_json(PodSummary::read(pod)?.spec.as_bytes()).map_err(|error| fault(pod, error))
}

/// The `spec.selector` of a service or a workload.
pub(super) fn selector<T: DeserializeOwned>(object: &Object) -> Option<T> {
    #[derive(Deserialize)]
    struct Head<T> {
        spec: Selecting<T>,
    }
    #[derive(Deserialize)]
    struct Selecting<T> {
        selector: T,
    }
    object.decode::<Head<T>>().ok().map(|head| head.spec.selector)
}

pub(super) fn fault(object: &Object, reason: impl ToString) -> DecodeError {
    DecodeError { key: object.key.clone(), reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pod_summary_has_only_the_scheduling_fields() {
        let own = json!({ "ephemeral": {}, "name": "own" });
        let spec = json!({
            "affinity": null, "containers": [{ "image": "a\"", "name": "a" }, { "env": [] }], "hostname": "h",
            "initContainers": null, "priority": -1, "resourceClaims": [{ "name": "gpu" }],
            "volumes": [{ "name": "first", "secret": {} }, own, { "ephemeral": null, "name": "last" }],
        });
        let claims = json!([{ "name": "gpu", "resourceClaimName": "gpu-1" }]);
        let pod = json!({ "spec": spec, "status": { "nominatedNodeName": "n", "resourceClaimStatuses": claims } });
        let summary = PodSummary::from_json(pod.to_string().as_bytes()).unwrap();
        let kept = json!({ "containers": [{ "image": "a\"" }, {}], "priority": -1, "resourceClaims": [], "volumes": [own] });
        assert_eq!(summary.spec, kept.to_string());
        assert_eq!((summary.nominated.as_deref(), summary.has_own_claims), (Some("n"), true));
        assert_eq!(summary.resource_claims.unwrap().listed, [("gpu-1".to_owned(), true)]);
        assert_eq!(PodSummary::from_json(b"{}").unwrap().spec, "{}");
    }
}
