//! Redirects and path rewrites.

use http::StatusCode;

use crate::ingress::exchange::Exchange;
use crate::ingress::response::{self, Reply, refusal};
use shoal_route::filter::{Redirect, RedirectTo};
use shoal_route::rewrite::{DecodedPath, PathRewrite};
use shoal_route::template::Variable;

/// As in ingress-nginx, the location has no port: the public HTTPS port is not known behind NAT.
pub(super) fn redirect_to_https(status: u16, exchange: &Exchange) -> Option<Reply> {
    let location = || format!("https://{}{}", exchange.host_name(), exchange.request_uri());
    (!exchange.client.is_https).then(|| response::redirect(status, location()))
}

pub(super) fn redirect(redirect: &Redirect, exchange: &Exchange) -> Reply {
    let scheme = redirect.scheme.as_deref().unwrap_or(exchange.client.scheme());
    let default_port = if scheme == "https" { 443 } else { 80 };
    let of_request = || exchange.client.port.to_str().ok()?.parse().ok().filter(|_| redirect.scheme.is_none());
    let port = redirect.port.or_else(of_request).filter(|port| *port != default_port);
    let port = port.map_or_default(|port| format!(":{port}"));
    let host = redirect.host.as_deref().unwrap_or(exchange.host_name());
    let target = redirect.path.as_ref().map_or(Ok(exchange.request_uri().to_owned()), |path| rewritten(path, exchange));
    match target {
        // Without a host, browsers would read the path as one.
        Ok(target) if !host.is_empty() => {
            response::redirect(redirect.status, format!("{scheme}://{host}{port}{target}"))
        }
        _ => refusal(StatusCode::BAD_REQUEST),
    }
}

pub(super) fn redirect_to(redirect: &RedirectTo, exchange: &Exchange) -> Reply {
    let path = DecodedPath::new(exchange.original.path());
    let groups = redirect.groups.as_ref().and_then(|pattern| path.groups(pattern)).unwrap_or_default();
    let mut location = redirect.location.expand(|variable, text| match variable {
        Variable::Group(group) => path.append_group(&groups, group, text),
        other => exchange.append(other, text),
    });
    if location.starts_with('/') && !redirect.location.expand(|_, text| text.push('x')).starts_with("//") {
        // A request must not turn a path into the address of another site.
        location = format!("/{}", location.trim_start_matches(['/', '\\']));
    }
    if let Some(query) = exchange.original.query().filter(|_| redirect.keeps_query) {
        location = format!("{location}{}{query}", if location.contains('?') { '&' } else { '?' });
    }
    response::redirect(redirect.status, location)
}

pub(super) fn rewrite_path(rewrite: &PathRewrite, exchange: &mut Exchange) -> Result<(), StatusCode> {
    let target = http::uri::PathAndQuery::try_from(rewritten(rewrite, exchange)?);
    exchange.head.uri = target.map_err(|_| StatusCode::BAD_REQUEST)?.into();
    Ok(())
}

fn rewritten(rewrite: &PathRewrite, exchange: &Exchange) -> Result<String, StatusCode> {
    let uri = &exchange.original;
    let target = rewrite.apply(uri.path(), uri.query(), |variable, text| exchange.append(variable, text));
    target.map_err(|_| StatusCode::BAD_REQUEST)
}
