//! Probes and lifecycle hooks of a container.

use super::Context;
use crate::validate::causes::{Causes, FieldLimits, Limit};
use crate::validate::field::Field;
use crate::validate::syntax;

const PROBE_HANDLERS: &[&str] = &["exec", "httpGet", "tcpSocket", "grpc"];
const HOOK_HANDLERS: &[&str] = &["exec", "httpGet", "tcpSocket", "sleep"];
const COUNTS: FieldLimits = &[
    ("initialDelaySeconds", Limit::NotNegative),
    ("timeoutSeconds", Limit::NotNegative),
    ("periodSeconds", Limit::NotNegative),
    ("successThreshold", Limit::NotNegative),
    ("failureThreshold", Limit::NotNegative),
];
const HTTP: FieldLimits = &[("scheme", Limit::OneOf(&["HTTP", "HTTPS"]))];

/// All hooks and probes of a container that may have them.
pub fn hooks_and_probes(container: &Field, pod: &Context, found: &mut Causes) {
    let lifecycle = container.get("lifecycle");
    for name in ["postStart", "preStop"] {
        let hook = lifecycle.get(name);
        if hook.is_set() {
            handler(&hook, HOOK_HANDLERS, pod, found);
        }
    }

    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        let probe = container.get(name);
        if probe.is_set() {
            self::probe(&probe, name == "readinessProbe", pod, found);
        }
    }
}

fn probe(probe: &Field, of_readiness: bool, pod: &Context, found: &mut Causes) {
    handler(probe, PROBE_HANDLERS, pod, found);
    found.limits(probe, COUNTS);
    let (grace, successes) = (probe.get("terminationGracePeriodSeconds"), probe.get("successThreshold"));
    if grace.int().is_some_and(|seconds| seconds <= 0) {
        found.invalid(&grace, "must be greater than 0");
    }
    if of_readiness && grace.is_set() {
        found.invalid(&grace, "must not be set for readinessProbes");
    }
    if !of_readiness && successes.int().is_some_and(|count| count != 1) {
        found.invalid(&successes, "must be 1");
    }
}

fn handler(holder: &Field, kinds: &[&str], pod: &Context, found: &mut Causes) {
    let Some(kind) = found.exclusive(holder, kinds, "may not specify more than 1 handler type") else {
        return found.required(holder, "must specify a handler type");
    };
    let handler = holder.get(kind);
    match kind {
        "exec" => found.limit(&handler.get("command"), Limit::Required),
        "httpGet" => http_get(&handler, found),
        "sleep" => sleep(&handler, pod, found),
        _ => port(&handler.get("port"), found),
    }
}

fn http_get(get: &Field, found: &mut Causes) {
    found.limit(&get.get("path"), Limit::Required);
    port(&get.get("port"), found);
    found.limits(get, HTTP);
    let headers = get.get("httpHeaders");
    for header in headers.items() {
        // Kubernetes tells it on the list.
        found.syntax_of(&headers, header.get("name").text(), syntax::header_name);
    }
}

fn port(port: &Field, found: &mut Causes) {
    for complaint in syntax::port_reference(port.value()) {
        if port.is_set() {
            found.invalid(port, &complaint);
        } else {
            found.invalid_as(port, 0, &complaint);
        }
    }
}

/// A hook that sleeps longer than the pod has to end would never end.
fn sleep(sleep: &Field, pod: &Context, found: &mut Causes) {
    let seconds = sleep.get("seconds").int().unwrap_or(0);
    if let Some(grace) = pod.grace_seconds.filter(|grace| !(0..=*grace).contains(&seconds)) {
        let why = format!("must be non-negative and less than terminationGracePeriodSeconds ({grace})");
        found.invalid_as(sleep, seconds, &why);
    }
}
