//! Kubernetes' authorizer library: builders for an access check, which the host decides.

use std::any::Any;

use super::operands::{copy, opaque, size, text};
use crate::authorizer::{AccessCheck, AccessDecision};
use crate::budget::traversal_cost;
use crate::error::EvalError;
use crate::formats::syntax;
use crate::function::{CallContext, EvalResult, Implementation, Overload, Param};
use crate::value::{Opaque, Value};

pub const AUTHORIZER_TYPE: &str = "kubernetes.authorization.Authorizer";
pub const RESOURCE_CHECK_TYPE: &str = "kubernetes.authorization.ResourceCheck";
const PATH_CHECK_TYPE: &str = "kubernetes.authorization.PathCheck";
const GROUP_CHECK_TYPE: &str = "kubernetes.authorization.GroupCheck";
const DECISION_TYPE: &str = "kubernetes.authorization.Decision";

/// Allows two checks within the limit of one evaluation.
const CHECK_COST: u64 = 350_000;

const AUTHORIZER: Param = Param::Opaque(AUTHORIZER_TYPE);
const PATH: Param = Param::Opaque(PATH_CHECK_TYPE);
const GROUP: Param = Param::Opaque(GROUP_CHECK_TYPE);
const RESOURCE: Param = Param::Opaque(RESOURCE_CHECK_TYPE);
const DECISION: Param = Param::Opaque(DECISION_TYPE);
const STRING: Param = Param::String;

pub(super) const OVERLOADS: &[Overload] = &[
    Overload::member("serviceAccount", "authorizer_serviceaccount", &[AUTHORIZER, STRING, STRING], AUTHORIZER, account),
    Overload::member("path", "authorizer_path", &[AUTHORIZER, STRING], PATH, |cx, operands| {
        require_text(operands, "path")?;
        set(cx, operands, PATH_CHECK_TYPE, |check| check.path.get_or_insert_default())
    }),
    Overload::member("group", "authorizer_group", &[AUTHORIZER, STRING], GROUP, |cx, operands| {
        set(cx, operands, GROUP_CHECK_TYPE, |check| &mut check.group)
    }),
    Overload::member("resource", "groupcheck_resource", &[GROUP, STRING], RESOURCE, |cx, operands| {
        require_text(operands, "resource")?;
        set(cx, operands, RESOURCE_CHECK_TYPE, |check| &mut check.resource)
    }),
    refinement("subresource", "resourcecheck_subresource", |cx, operands| {
        set(cx, operands, RESOURCE_CHECK_TYPE, |check| &mut check.subresource)
    }),
    refinement("namespace", "resourcecheck_namespace", |cx, operands| {
        set(cx, operands, RESOURCE_CHECK_TYPE, |check| &mut check.namespace)
    }),
    refinement("name", "resourcecheck_name", |cx, operands| {
        set(cx, operands, RESOURCE_CHECK_TYPE, |check| &mut check.name)
    }),
    refinement("fieldSelector", "authorizer_fieldselector", |cx, operands| {
        set(cx, operands, RESOURCE_CHECK_TYPE, |check| &mut check.field_selector)
    })
    .cost(selector_cost),
    refinement("labelSelector", "authorizer_labelselector", |cx, operands| {
        set(cx, operands, RESOURCE_CHECK_TYPE, |check| &mut check.label_selector)
    })
    .cost(selector_cost),
    Overload::member("check", "pathcheck_check", &[PATH, STRING], DECISION, check).cost(|_| CHECK_COST),
    Overload::member("check", "resourcecheck_check", &[RESOURCE, STRING], DECISION, check).cost(|_| CHECK_COST),
    Overload::member("allowed", "decision_allowed", &[DECISION], Param::Bool, |_, operands| {
        Ok(decision(operands)?.allowed.into())
    }),
    Overload::member("reason", "decision_reason", &[DECISION], STRING, |cx, operands| {
        copy(cx, &decision(operands)?.reason)
    }),
    Overload::member("errored", "decision_errored", &[DECISION], Param::Bool, |_, operands| {
        Ok(decision(operands)?.error.is_some().into())
    }),
    Overload::member("error", "decision_error", &[DECISION], STRING, |cx, operands| {
        copy(cx, decision(operands)?.error.as_deref().unwrap_or_default())
    }),
];

/// The value of the variable `authorizer`.
pub fn authorizer<'a>() -> Value<'a> {
    Value::opaque(Builder { type_name: AUTHORIZER_TYPE, check: AccessCheck::default() })
}

/// The value of `authorizer.requestResource`. `request` has the group, resource, subresource, namespace and name.
pub fn request_resource<'a>(request: AccessCheck) -> Value<'a> {
    Value::opaque(Builder { type_name: RESOURCE_CHECK_TYPE, check: request })
}

/// An incomplete check. Its type determines which attributes can be set next.
#[derive(Debug, PartialEq, Eq)]
struct Builder {
    type_name: &'static str,
    check: AccessCheck,
}

impl Opaque for Builder {
    fn type_name(&self) -> &'static str {
        self.type_name
    }

    fn equals(&self, other: &dyn Opaque) -> bool {
        (other as &dyn Any).downcast_ref() == Some(self)
    }

    fn bytes(&self) -> usize {
        let AccessCheck { path, group, resource, subresource, namespace, name, field_selector, label_selector, .. } =
            &self.check;
        let texts = [group, resource, subresource, namespace, name, field_selector, label_selector];
        size_of::<Self>() + texts.into_iter().chain(path).map(String::len).sum::<usize>()
    }
}

impl Opaque for AccessDecision {
    fn type_name(&self) -> &'static str {
        DECISION_TYPE
    }

    fn equals(&self, other: &dyn Opaque) -> bool {
        (other as &dyn Any).downcast_ref() == Some(self)
    }
}

const fn refinement(name: &'static str, id: &'static str, call: Implementation) -> Overload {
    Overload::member(name, id, &[RESOURCE, STRING], RESOURCE, call)
}

/// Copies the target's check, and sets one attribute to the argument.
fn with_attribute(
    cx: &mut CallContext<'_>,
    operands: &[Value<'_>],
    attribute: fn(&mut AccessCheck) -> &mut String,
) -> Result<AccessCheck, EvalError> {
    let builder: &Builder = opaque(operands, 0)?;
    let argument: &str = text(operands, 1)?;
    cx.meter.allocate(builder.bytes() + argument.len())?;
    let mut check = builder.check.clone();
    argument.clone_into(attribute(&mut check));
    Ok(check)
}

fn set<'a>(
    cx: &mut CallContext<'_>,
    operands: &[Value<'a>],
    type_name: &'static str,
    attribute: fn(&mut AccessCheck) -> &mut String,
) -> EvalResult<'a> {
    Ok(Value::opaque(Builder { type_name, check: with_attribute(cx, operands, attribute)? }))
}

fn account<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let namespace: &str = text(operands, 1)?;
    let name: &str = text(operands, 2)?;
    if !syntax::subdomain_name(name).is_empty() {
        return Err(EvalError::new("Invalid service account name"));
    }
    if !syntax::label_name(namespace).is_empty() {
        return Err(EvalError::new("Invalid service account namespace"));
    }
    cx.meter.allocate(size_of::<Builder>() + namespace.len() + name.len())?;
    let check = AccessCheck { service_account: Some((namespace.into(), name.into())), ..AccessCheck::default() };
    Ok(Value::opaque(Builder { type_name: AUTHORIZER_TYPE, check }))
}

fn check<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let check = with_attribute(cx, operands, |check| &mut check.verb)?;
    let authorizer = cx.authorizer.ok_or_else(|| EvalError::new("no authorizer is available in this expression"))?;
    Ok(Value::opaque(authorizer.authorize(&check)))
}

fn require_text(operands: &[Value<'_>], attribute: &str) -> Result<(), EvalError> {
    if text(operands, 1)?.trim().is_empty() {
        return Err(EvalError::new(format!("{attribute} must not be empty")));
    }
    Ok(())
}

/// A list, one reading, and a list and a struct for each requirement, of which every second character can start one.
fn selector_cost(operands: &[Value<'_>]) -> u64 {
    let length = size(operands, 1);
    10 + traversal_cost(length) + length.div_ceil(2) * 50
}

fn decision<'v>(operands: &'v [Value<'_>]) -> Result<&'v AccessDecision, EvalError> {
    opaque(operands, 0)
}
