//! Requests by their verb.

use http::Method;

use crate::request::route::Route;
use shoal_model::selector::FieldSelector;
use shoal_registry::authz::{Named, RequestAttributes};
use shoal_registry::identity::Identity;
use shoal_registry::query::Query;

/// The verb that authorization and metrics know a request by.
pub(crate) fn verb(method: &Method, route: &Route, query: &Query) -> &'static str {
    let target = match route {
        Route::Resource(target) => Some(target),
        Route::Other | Route::Unknown => None,
    };
    let Some(target) = target else { return plain_verb(method) };
    // Whoever may only read does not get a shell, though a WebSocket begins with GET.
    if target.subresource.is_some_and(|sub| matches!(sub.name, "exec" | "attach" | "portforward")) {
        return "create";
    }
    let collection = target.name.is_none();
    match method.as_str() {
        "GET" | "HEAD" if target.watch || (collection && query.flag("watch")) => "watch",
        "GET" | "HEAD" if collection => "list",
        "GET" | "HEAD" => "get",
        "POST" => "create",
        "PUT" => "update",
        "PATCH" => "patch",
        "DELETE" if collection => "deletecollection",
        "DELETE" => "delete",
        _ => "other",
    }
}

fn plain_verb(method: &Method) -> &'static str {
    match method.as_str() {
        "GET" => "get",
        "HEAD" => "head",
        "POST" => "post",
        "PUT" => "put",
        "PATCH" => "patch",
        "DELETE" => "delete",
        _ => "other",
    }
}

/// What a request asks to be allowed.
pub fn action<'a>(
    identity: &'a Identity,
    verb: &'static str,
    path: &'a str,
    route: &'a Route,
    fields: &'a FieldSelector,
) -> RequestAttributes<'a> {
    let object = match route {
        Route::Resource(target) => {
            let (subresource, name) = (target.subresource.map_or("", |sub| sub.name), target.name.as_deref());
            let named = Named::of(&target.resource, subresource, &target.namespace, name.unwrap_or_default());
            // A role for one name allows the list and the watch of that name.
            let selected = fields.required("metadata.name").filter(|_| matches!(verb, "list" | "watch"));
            Some(Named { fields, name: name.or(selected).unwrap_or_default(), ..named })
        }
        Route::Other | Route::Unknown => None,
    };
    RequestAttributes { identity, verb, path, object }
}
