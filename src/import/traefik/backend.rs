//! Translates the services of a route into Ingress backends, with their weights, protocol and affinity.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use shoal_kube::json::{at, is_true, list, number, text};

use super::config::{TraefikConfig, annotation, check_fields, non_empty};
use crate::objects::object_key;

/// Annotations of ingress-nginx, without their prefix.
pub(super) type NginxOptions = BTreeMap<&'static str, String>;

/// The destination of a route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct WeightedBackends {
    pub main: Value,
    /// A second backend, its weight, and the sum of both weights.
    pub canary: Option<(Value, i64, i64)>,
    pub options: NginxOptions,
}

/// Translates the `services` of an IngressRoute.
pub(super) fn of_services(
    config: &TraefikConfig<'_>,
    namespace: &str,
    services: &[Value],
) -> Result<WeightedBackends, String> {
    let services = match services {
        [only] if text(only, "/kind") == "TraefikService" => {
            check_fields(only, "kind name namespace port weight")?;
            let (key, spec) = config.resolve("traefikservices", namespace, only)?;
            check_fields(spec, "weighted")?;
            if *key.namespace != *namespace || !at(spec, "/weighted/sticky").is_null() {
                return Err("its TraefikService is sticky or in another namespace".to_owned());
            }
            list(spec, "/weighted/services")
        }
        _ => services,
    };
    let weight = |service: &Value| at(service, "/weight").as_i64().unwrap_or(1).min(i32::MAX.into());
    let active: Vec<&Value> = services.iter().filter(|service| services.len() == 1 || weight(service) > 0).collect();
    match active.as_slice() {
        [only] => of_service(config, namespace, only),
        [first, second] => {
            let main = of_service(config, namespace, first)?;
            let canary = of_service(config, namespace, second)?;
            if main.options != canary.options {
                return Err("its two Services have different options".to_owned());
            }
            // The proxy raises a total below 100.
            let total = weight(first) + weight(second);
            let scale = if total < 100 { 100 } else { 1 };
            Ok(WeightedBackends { canary: Some((canary.main, weight(second) * scale, total * scale)), ..main })
        }
        _ => Err("a route needs one or two Services with a weight".to_owned()),
    }
}

/// Translates the backend of an Ingress, whose options are annotations of the Service.
pub(super) fn of_ingress(
    config: &TraefikConfig<'_>,
    namespace: &str,
    backend: &Value,
) -> Result<WeightedBackends, String> {
    let name = text(backend, "/service/name");
    let service = config.context.source.get(&object_key("services", namespace, name)).unwrap_or(&Value::Null);
    let option = |name: &str| annotation(service, &format!("service.{name}"));
    let cookie = json!({
        "name": option("sticky.cookie.name"),
        "path": option("sticky.cookie.path"),
        "domain": option("sticky.cookie.domain"),
        "sameSite": option("sticky.cookie.samesite"),
        "maxAge": option("sticky.cookie.maxage").parse::<i64>().ok(),
    });
    let is_sticky = option("sticky.cookie") == "true" || !option("sticky.cookie.name").is_empty();
    let port =
        if text(backend, "/service/port/name").is_empty() { "/service/port/number" } else { "/service/port/name" };
    let reference = json!({
        "name": name,
        "port": at(backend, port),
        "scheme": option("serversscheme"),
        "serversTransport": option("serverstransport"),
        "middlewares": option("middlewares"),
        "passHostHeader": option("passhostheader") != "false",
        "sticky": { "cookie": is_sticky.then_some(cookie) },
    });
    of_service(config, namespace, &reference)
}

fn of_service(config: &TraefikConfig<'_>, namespace: &str, reference: &Value) -> Result<WeightedBackends, String> {
    let known = "kind name namespace port weight scheme serversTransport sticky passHostHeader strategy nativeLB \
                 nodePortLB responseForwarding";
    check_fields(reference, known)?;
    let name = text(reference, "/name");
    let is_local = ["", namespace].contains(&text(reference, "/namespace"));
    if !is_local || name.is_empty() || name.contains('@') || text(reference, "/kind") == "TraefikService" {
        return Err(format!("the backend {name:?} is not a Service of the same namespace"));
    }
    if at(reference, "/passHostHeader").as_bool() == Some(false) {
        return Err("passHostHeader: false is not supported".to_owned());
    }
    let port = at(reference, "/port");
    let port = if port.is_string() { json!({ "name": port }) } else { json!({ "number": port }) };
    let mut options = affinity(at(reference, "/sticky/cookie"));
    options.extend(protocol(config, namespace, reference)?);
    Ok(WeightedBackends { main: json!({ "service": { "name": name, "port": port } }), canary: None, options })
}

fn protocol(config: &TraefikConfig<'_>, namespace: &str, reference: &Value) -> Result<NginxOptions, String> {
    let key = object_key("services", namespace, text(reference, "/name"));
    let service = config.context.source.get(&key).unwrap_or(&Value::Null);
    if text(service, "/spec/type") == "ExternalName" && !config.has_option("allowexternalnameservices") {
        return Err("its Service is an ExternalName, and Traefik lacks allowExternalNameServices".to_owned());
    }
    let mut skips_verification = config.option("serverstransport.insecureskipverify") == "true";
    if let Some(name) = non_empty(text(reference, "/serversTransport")) {
        let (_, transport) = config.find("serverstransports", namespace, name)?;
        check_fields(transport, "insecureSkipVerify disableHTTP2 maxIdleConnsPerHost")?;
        skips_verification = is_true(transport, "/insecureSkipVerify");
    }
    let wanted = at(reference, "/port");
    let port =
        list(service, "/spec/ports").iter().find(|port| at(port, "/port") == wanted || at(port, "/name") == wanted);
    // Traefik infers TLS from the port.
    let is_tls_port = port.is_some_and(|port| number(port, "/port") == 443 || text(port, "/name").starts_with("https"));
    let protocol = match non_empty(text(reference, "/scheme")).unwrap_or(if is_tls_port { "https" } else { "http" }) {
        "http" => return Ok(NginxOptions::new()),
        "h2c" => "GRPC",
        "https" if skips_verification => "HTTPS",
        "https" => return Err("Traefik verifies the certificate of its backend".to_owned()),
        other => return Err(format!("the scheme {other:?} is not supported")),
    };
    Ok(NginxOptions::from([("backend-protocol", protocol.to_owned())]))
}

fn affinity(cookie: &Value) -> NginxOptions {
    let max_age = number(cookie, "/maxAge");
    let max_age = if max_age > 0 { max_age.to_string() } else { String::new() };
    let options = [
        ("affinity", "cookie"),
        ("session-cookie-name", text(cookie, "/name")),
        ("session-cookie-path", non_empty(text(cookie, "/path")).unwrap_or("/")),
        ("session-cookie-domain", text(cookie, "/domain")),
        ("session-cookie-samesite", text(cookie, "/sameSite")),
        ("session-cookie-max-age", max_age.as_str()),
    ];
    let used = options.into_iter().filter(|(_, value)| cookie.is_object() && !value.is_empty());
    used.map(|(name, value)| (name, value.to_owned())).collect()
}
