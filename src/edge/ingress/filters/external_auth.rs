//! Asks an authentication service whether to admit a request, like the `auth_request` of nginx.

use std::sync::Arc;
use std::time::Duration;

use http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, HOST, SET_COOKIE, TE, UPGRADE, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri};

use super::edits;
use crate::ingress::body::ForwardedBody;
use crate::ingress::exchange::Exchange;
use crate::ingress::failures::FailedAttempt;
use crate::ingress::http1::fields::HeadSpelling;
use crate::ingress::response::{self, Reply, refusal};
use crate::ingress::{IngressProxy, headers};
use shoal_route::backend::{BackendTarget, ExternalHost, RouteBackend, RouteOwner};
use shoal_route::filter::ExternalAuth;
use shoal_route::rule::ForwardPolicy;
use shoal_route::template::{ScopedVariable, Variable, append_escaped};

/// How long the service may take.
const TIMEOUT: Duration = Duration::from_secs(30);

impl IngressProxy {
    /// Returns a response unless the service admits the request. Every failure denies it.
    pub(super) async fn authenticate(
        &self,
        auth: &ExternalAuth,
        owner: &Arc<RouteOwner>,
        exchange: &mut Exchange,
    ) -> Option<Reply> {
        let Some((backend, mut request)) = subrequest(auth, owner, exchange) else {
            return Some(refusal(StatusCode::INTERNAL_SERVER_ERROR));
        };
        let policy = ForwardPolicy { request_timeout: Some(TIMEOUT), ..ForwardPolicy::default() };
        let verdict = match self.forward(Some(&policy), &backend, &mut request).await {
            Ok(verdict) => verdict.into_parts().0,
            Err(status) => {
                if let (StatusCode::FORBIDDEN, BackendTarget::External(host)) = (status, &backend.target) {
                    let counted = RouteBackend::new(backend.target.clone(), Arc::clone(owner));
                    self.failing.count_failure(&counted, FailedAttempt::not_permitted(&host.name, host.port));
                }
                tracing::debug!(ingress = %owner.ingress, %status, "failed to reach the authentication service");
                return Some(refusal(StatusCode::INTERNAL_SERVER_ERROR));
            }
        };
        if let Some(scope) = &mut exchange.scope {
            scope.auth.clone_from(&verdict.headers);
        }
        let is_always_sent = auth.always_sets_cookie || !verdict.status.is_success();
        exchange.cookies.extend(verdict.headers.get_all(SET_COOKIE).iter().map(|one| (one.clone(), is_always_sent)));
        match (verdict.status, &auth.sign_in) {
            (status, _) if status.is_success() => {
                copy_headers(auth, &verdict.headers, &mut exchange.head.headers);
                None
            }
            (StatusCode::UNAUTHORIZED, Some(page)) => {
                let location = with_return_url(exchange.expand(page), &auth.redirect_parameter, &exchange.url());
                Some(response::redirect(302, location))
            }
            (status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), _) => {
                let mut answer = refusal(status);
                for challenge in verdict.headers.get_all(WWW_AUTHENTICATE) {
                    answer.headers_mut().append(WWW_AUTHENTICATE, challenge.clone());
                }
                Some(answer)
            }
            _ => Some(refusal(StatusCode::INTERNAL_SERVER_ERROR)),
        }
    }
}

/// Replaces the client's values of the `response_headers` with those of the service.
pub(super) fn copy_headers(auth: &ExternalAuth, verdict: &HeaderMap, request: &mut HeaderMap) {
    let names = auth.response_headers.iter().filter_map(|name| HeaderName::try_from(name).ok());
    for name in names.filter(|name| !headers::is_framing(name)) {
        headers::remove_all_spellings(request, &[name.as_str()]);
        for value in verdict.get_all(&name) {
            request.append(&name, value.clone());
        }
    }
}

fn subrequest(auth: &ExternalAuth, owner: &Arc<RouteOwner>, exchange: &Exchange) -> Option<(RouteBackend, Exchange)> {
    let url = service_url(auth, owner, exchange)?;
    let is_tls = url.scheme_str()? == "https";
    let name = url.host()?.trim_matches(['[', ']']).into();
    let port = url.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
    let target = BackendTarget::External(ExternalHost { name, port, is_h2c: false, is_relative: false });
    let backend =
        RouteBackend { tls: is_tls.then(Arc::default), ..RouteBackend::new(target, Arc::new(owner.namespace_only())) };

    let (mut head, ()) = Request::new(()).into_parts();
    head.method = auth.method.as_deref().map_or(Some(Method::GET), |method| method.parse().ok())?;
    head.headers = exchange.head.headers.clone();
    if let Some(spelling) = exchange.head.extensions.get::<HeadSpelling>() {
        head.extensions.insert(spelling.clone());
    }
    for name in [CONTENT_LENGTH, CONNECTION, EXPECT, TE, UPGRADE] {
        head.headers.remove(name);
    }
    let redirect = auth.request_redirect.as_ref().map(|redirect| exchange.expand(redirect));
    let added = [
        ("x-original-url", exchange.url()),
        ("x-original-uri", exchange.request_uri().to_owned()),
        ("x-sent-from", "nginx-ingress-controller".to_owned()),
        ("x-original-method", exchange.head.method.to_string()),
        ("x-auth-request-redirect", redirect.unwrap_or_else(|| exchange.request_uri().to_owned())),
    ];
    for (name, value) in added {
        headers::remove_all_spellings(&mut head.headers, &[name]);
        head.headers.insert(name, HeaderValue::from_bytes(value.as_bytes()).ok()?);
    }
    head.headers.insert(HOST, HeaderValue::from_bytes(url.authority()?.as_str().as_bytes()).ok()?);
    edits::apply(&auth.request_edits, exchange, None, &mut head.headers);
    head.uri = url;
    Some((backend, exchange.copy(head, ForwardedBody::buffered(bytes::Bytes::new()))))
}

/// The URL for this request; `None` if the client could choose the server, and so admit itself.
fn service_url(auth: &ExternalAuth, owner: &RouteOwner, exchange: &Exchange) -> Option<Uri> {
    let mut is_safe = true;
    let url = auth.url.expand(|variable, text| {
        let is_in_authority = text.matches('/').count() < 3 && !text.contains('?');
        match variable {
            Variable::Host | Variable::HostWithPort if is_in_authority => {
                is_safe &= !owner.host.is_empty();
                text.push_str(exchange.host_name());
            }
            Variable::Scheme
            | Variable::RequestUri
            | Variable::Path
            | Variable::Scoped(
                ScopedVariable::Namespace
                | ScopedVariable::IngressName
                | ScopedVariable::ServiceName
                | ScopedVariable::ServicePort
                | ScopedVariable::ServerName,
            ) => exchange.append(variable, text),
            Variable::Scoped(_) | Variable::Argument(_) | Variable::RequestId => {
                // The client must not choose another path of the service, or add a parameter.
                let value = exchange.variable(&variable);
                let is_in_query = text.contains('?');
                is_safe &= !is_in_authority && (is_in_query || !value.windows(2).any(|pair| pair == b".."));
                append_escaped(text, value.iter().copied(), if is_in_query { b"%" } else { b"" });
            }
            _ => {
                is_safe &= !is_in_authority;
                exchange.append(variable, text);
            }
        }
    });
    url.parse().ok().filter(|_| is_safe)
}

fn with_return_url(mut page: String, parameter: &str, url: &str) -> String {
    let query = page.split_once('?').map(|(_, query)| query);
    if query.is_some_and(|query| query.split('&').any(|pair| pair.split('=').next() == Some(parameter))) {
        return page;
    }
    page = format!("{page}{}{parameter}=", if query.is_some() { '&' } else { '?' });
    append_escaped(&mut page, url.bytes(), b":/");
    page
}
