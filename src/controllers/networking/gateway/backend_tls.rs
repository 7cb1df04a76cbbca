//! `BackendTLSPolicy`: which policy applies to a Service port, and whether it is valid.

use std::collections::BTreeMap;

use super::references::{References, Referrer};
use super::spec::{self, Decoded, PolicySpec};
use super::status::Problem;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::cluster::worker_scope::gateway::BACKEND_TLS_POLICIES;
use shoal_route::backend::{BackendTls, Trust};

pub struct Policy<'a> {
    pub decoded: Decoded<'a, PolicySpec>,
    /// If it is invalid, requests to its targets fail. They are never sent without TLS.
    pub tls: Result<BackendTls, Problem>,
    pub unresolved: Option<Problem>,
}

/// A policy, as its position in [`Policies::all`], and the port name that it selects.
pub type PolicyTarget = (usize, Option<String>);

pub struct Policies<'a> {
    pub all: Vec<Policy<'a>>,
    /// By Service, the oldest policy first.
    pub targets: BTreeMap<ObjectKey, Vec<PolicyTarget>>,
}

impl<'a> Policies<'a> {
    pub fn read(references: &References<'a>) -> Self {
        let mut policies = Self { all: Vec::new(), targets: BTreeMap::new() };
        for decoded in spec::list::<PolicySpec>(references.snapshot, BACKEND_TLS_POLICIES) {
            let services = decoded.spec().target_refs.iter().filter(|to| to.group_kind("", "") == ("", "Service"));
            for to in services {
                let service = ObjectKey::new(id::SERVICES, &decoded.object.key.namespace, &to.name);
                policies.targets.entry(service).or_default().push((policies.all.len(), to.section_name.clone()));
            }
            policies.all.push(Policy::new(decoded, references));
        }
        policies
    }

    /// A policy for the port takes precedence over one for the whole Service.
    pub fn of_port(&self, service: &ObjectKey, port: &str) -> Option<&Policy<'a>> {
        let targets = self.targets.get(service)?;
        let find = |section: Option<&str>| targets.iter().find(|(_, named)| named.as_deref() == section);
        self.all.get(find(Some(port)).or_else(|| find(None))?.0)
    }
}

impl<'a> Policy<'a> {
    fn new(decoded: Decoded<'a, PolicySpec>, references: &References<'_>) -> Self {
        let spec = decoded.spec();
        let validation = &spec.validation;
        let from = Referrer { kind: "BackendTLSPolicy", namespace: &decoded.object.key.namespace };
        let (bundles, unresolved) = references.bundles(from, &validation.ca_certificate_refs, "InvalidKind");
        let trust = match (spec.options.keys().next(), validation.well_known.as_deref()) {
            (Some(option), _) => Err(Problem::new("Invalid", format!("the option {option:?} is not supported"))),
            (_, Some("System")) => Ok(Trust::System),
            (_, Some(other)) => {
                Err(Problem::new("Invalid", format!("wellKnownCACertificates {other:?} is not supported")))
            }
            _ if bundles.is_empty() => Err(Problem::new("NoValidCACertificate", "no CA certificate is valid")),
            _ => Ok(Trust::Bundles(bundles)),
        };
        let names = validation.subject_alt_names.iter().filter_map(|name| name.hostname.clone().or(name.uri.clone()));
        let tls = trust.map(|trust| BackendTls {
            server_name: Some(validation.hostname.clone()),
            trust,
            subject_alt_names: names.collect(),
            client_certificate: None,
        });
        Self { decoded, tls, unresolved }
    }
}
