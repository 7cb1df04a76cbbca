//! The verbs and methods that a path offers.

use http::Response;
use http::header::{ALLOW, HeaderValue};

use crate::codec::answer;
use crate::codec::negotiate::Encoding;
use crate::request::body::Body;
use crate::request::route::RequestTarget;
use shoal_kube::status::{Reason, Status};

/// Whether the verb can be used on the path.
pub fn is_offered(target: &RequestTarget, verb: &str) -> bool {
    let verbs = target.subresource.map_or(target.resource.verbs, |sub| sub.verbs);
    let create_on_object = verb == "create" && target.name.is_some() && target.subresource.is_none();
    let on_collection = matches!(verb, "update" | "patch") && target.name.is_none();
    // Nothing but reading is done in all namespaces at once, and the old watch paths only watch.
    let everywhere = target.resource.namespaced && target.namespace.is_empty() && !matches!(verb, "list" | "watch");
    let misplaced = create_on_object || on_collection || everywhere || target.watch && verb != "watch";
    !misplaced && verbs.iter().any(|one| one.as_str() == verb)
}

/// 405, with the methods that the path has.
pub fn refusal(target: &RequestTarget, encoding: Encoding) -> Response<Body> {
    let (read, delete) = if target.name.is_some() { ("get", "delete") } else { ("list", "deletecollection") };
    let read = if target.watch { "watch" } else { read };
    let all = [("GET", read), ("POST", "create"), ("PUT", "update"), ("PATCH", "patch"), ("DELETE", delete)];
    let methods: Vec<_> = all.iter().filter(|(_, verb)| is_offered(target, verb)).map(|(method, _)| *method).collect();
    let mut response = answer::failure(&not_allowed(), encoding);
    response.headers_mut().extend(HeaderValue::from_str(&methods.join(", ")).ok().map(|value| (ALLOW, value)));
    response
}

/// 405.
pub fn not_allowed() -> Status {
    Status::new(Reason::MethodNotAllowed, "the server does not allow this method on the requested resource")
}
