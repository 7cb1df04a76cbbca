//! The unallocated claims of a pod, as one list of requests with their classes and constraints resolved.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::resource::v1::{
    self as api, DeviceClaim, DeviceClass, DeviceRequest, DeviceSubRequest, DeviceToleration, ExactDeviceRequest,
};

use super::capacity::Amount;
use super::index::DeviceIndex;
use shoal_kube::device_selector::{DeviceSelector, SelectorError};
use shoal_model::CollectTree as _;

/// The number of devices that the allocation of one claim can list.
pub(super) const MAX_CLAIM_DEVICES: usize = 32;
/// The length limit of `firstAvailable`. The first subrequest scores this much, and each later one 1 less.
const MAX_SUBREQUESTS: i64 = 8;

/// It has no names of claims, so that pods with equal claims share it.
pub(super) struct Requests {
    pub claims: Vec<DeviceClaim>,
    /// For each request of each claim, its alternatives in the order of preference.
    pub all: Vec<Vec<Alternative>>,
    pub constraints: Vec<Constraint>,
}

/// A request with `exactly`, or one entry of `firstAvailable`.
pub(super) struct Alternative {
    /// A position in [`Requests::claims`].
    pub claim: usize,
    pub request: String,
    /// As an allocation refers to it: `request` or `request/subrequest`.
    pub name: String,
    pub class: Arc<DeviceClass>,
    /// Those of the class come first.
    pub selectors: Vec<Selector>,
    /// `None` for all matching devices.
    pub count: Option<usize>,
    pub is_admin: bool,
    pub tolerations: Vec<DeviceToleration>,
    pub capacity: BTreeMap<String, Amount>,
    /// Positions in [`Requests::constraints`].
    pub constraints: Vec<usize>,
    pub score: i64,
}

pub(super) struct Selector {
    pub expression: Arc<str>,
    pub is_of_class: bool,
    /// Its position in the class or in the request.
    pub position: usize,
    /// It is compiled only if a result is not cached.
    pub compiled: OnceCell<Result<DeviceSelector, SelectorError>>,
}

pub(super) struct Constraint {
    /// With its domain.
    pub attribute: String,
    /// Whether the values must all differ, instead of all being equal.
    pub is_distinct: bool,
}

/// An error that stops the pod from being scheduled on any node, because its claim or class needs a correction.
#[derive(Debug, Clone)]
pub(super) struct ClaimError {
    /// If set, `text` continues `claim NAMESPACE/NAME`.
    pub claim: Option<usize>,
    pub text: Arc<str>,
}

impl Requests {
    pub fn new(claims: Vec<DeviceClaim>, index: &DeviceIndex) -> Result<Self, ClaimError> {
        let mut all = Vec::new();
        let mut constraints = Vec::new();
        for (at, claim) in claims.iter().enumerate() {
            let own = claim.constraints.as_deref().unwrap_or_default();
            let mut devices = 0_usize;
            for request in claim.requests.iter().flatten() {
                let mut alternatives = alternatives(at, request, index)?;
                for alternative in &mut alternatives {
                    let applying = own.iter().zip(constraints.len()..).filter(|(constraint, _)| {
                        constraint.requests.as_ref().is_none_or(|names| alternative.is_among(names))
                    });
                    alternative.constraints = applying.map(|(_, position)| position).collect();
                }
                let fewest = alternatives.iter().map(|one| one.count.unwrap_or(0)).min().unwrap_or(0);
                if fewest > MAX_CLAIM_DEVICES - devices {
                    let problem = format!(
                        "adding {fewest} devices exceeds the claim limit of {MAX_CLAIM_DEVICES}, with {devices} already \
                         accounted for"
                    );
                    return Err(ClaimError::in_request(at, &request.name, &problem));
                }
                devices += fewest;
                all.push(alternatives);
            }
            for (position, constraint) in own.iter().enumerate() {
                let Some(attribute) = constraint.match_attribute.clone().or(constraint.distinct_attribute.clone())
                else {
                    let text = format!(", constraint #{position}: empty constraint (unsupported constraint type?)");
                    return Err(ClaimError { claim: Some(at), text: text.into() });
                };
                constraints.push(Constraint { attribute, is_distinct: constraint.match_attribute.is_none() });
            }
        }
        Ok(Self { claims, all, constraints })
    }
}

impl Alternative {
    /// Whether the `requests` of a constraint or a configuration include it. An empty list includes all.
    pub fn is_among(&self, names: &[String]) -> bool {
        names.is_empty() || names.contains(&self.request) || names.contains(&self.name)
    }

    pub fn class_name(&self) -> &str {
        self.class.metadata.name.as_deref().unwrap_or_default()
    }
}

impl ClaimError {
    fn in_request(claim: usize, request: &str, problem: &str) -> Self {
        Self { claim: Some(claim), text: format!(", request {request}: {problem}").into() }
    }
}

/// Each alternative of a request: its name in an allocation, its score and its fields.
pub(super) fn variants(request: &DeviceRequest) -> Vec<(String, i64, ExactDeviceRequest)> {
    if let Some(exactly) = &request.exactly {
        return vec![(request.name.clone(), 0, exactly.clone())];
    }
    let convert = |(subrequest, position): (&DeviceSubRequest, i64)| {
        let fields = ExactDeviceRequest {
            allocation_mode: subrequest.allocation_mode.clone(),
            capacity: subrequest.capacity.clone(),
            count: subrequest.count,
            device_class_name: subrequest.device_class_name.clone(),
            selectors: subrequest.selectors.clone(),
            tolerations: subrequest.tolerations.clone(),
            ..ExactDeviceRequest::default()
        };
        (format!("{}/{}", request.name, subrequest.name), MAX_SUBREQUESTS - position, fields)
    };
    request.first_available.iter().flatten().zip(0..).map(convert).collect()
}

fn alternatives(claim: usize, request: &DeviceRequest, index: &DeviceIndex) -> Result<Vec<Alternative>, ClaimError> {
    let resolve = |(name, score, fields): (String, i64, ExactDeviceRequest)| -> Result<Alternative, ClaimError> {
        let fault = |problem: &str| ClaimError::in_request(claim, &name, problem);
        let missing = || fault(&format!("could not retrieve device class {}", fields.device_class_name));
        let class = Arc::clone(index.class(&fields.device_class_name).ok_or_else(missing)?);
        let count = match fields.allocation_mode.as_deref() {
            None | Some("ExactCount") => Some(usize::try_from(fields.count.unwrap_or(1)).unwrap_or(usize::MAX)),
            Some("All") => None,
            Some(other) => return Err(fault(&format!("unsupported count mode {other}"))),
        };
        let of_class = class.spec.as_ref().and_then(|spec| spec.selectors.as_deref());
        let both = selectors(of_class, true).chain(selectors(fields.selectors.as_deref(), false));
        let selectors = both.collect::<Option<Vec<_>>>();
        let selectors = selectors.ok_or_else(|| fault("CEL expression empty (unsupported selector type?)"))?;
        let capacity = fields.capacity.iter().flat_map(|capacity| capacity.requests.iter().flatten());
        let capacity = capacity.map(|(name, quantity)| (name.clone(), Amount::of(quantity))).collect_tree();
        Ok(Alternative {
            claim,
            request: request.name.clone(),
            name,
            class,
            selectors,
            count,
            is_admin: fields.admin_access == Some(true),
            tolerations: fields.tolerations.unwrap_or_default(),
            capacity,
            constraints: Vec::new(),
            score,
        })
    };
    variants(request).into_iter().map(resolve).collect()
}

/// Yields `None` for a selector of an unknown type.
fn selectors(listed: Option<&[api::DeviceSelector]>, is_of_class: bool) -> impl Iterator<Item = Option<Selector>> {
    listed.unwrap_or_default().iter().enumerate().map(move |(position, selector)| {
        let expression = selector.cel.as_ref()?.expression.as_str().into();
        Some(Selector { expression, is_of_class, position, compiled: OnceCell::new() })
    })
}
