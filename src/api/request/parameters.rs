//! Query parameters that a verb does not take although they would change its meaning. Others are ignored, as in
//! Kubernetes.

use shoal_kube::status::Status;
use shoal_registry::query::Query;

/// Parameters that guard or narrow something, with the verbs that take them. Kubernetes ignores them elsewhere: a delete
/// "at `resourceVersion=5`" deletes whatever is there.
const GUARDS: &[(&str, &[&str])] = &[
    ("continue", &["list", "watch", "deletecollection"]),
    ("dryRun", &["create", "update", "patch", "delete", "deletecollection"]),
    ("fieldSelector", &["list", "watch", "deletecollection"]),
    ("fieldValidation", &["create", "update", "patch"]),
    ("force", &["patch"]),
    ("gracePeriodSeconds", &["delete", "deletecollection"]),
    ("labelSelector", &["list", "watch", "deletecollection"]),
    ("limit", &["list", "watch", "deletecollection"]),
    ("orphanDependents", &["delete", "deletecollection"]),
    ("propagationPolicy", &["delete", "deletecollection"]),
    ("resourceVersion", &["get", "list", "watch", "deletecollection"]),
    ("resourceVersionMatch", &["list", "watch", "deletecollection"]),
];
/// Verbs that change something. A read that ignores a parameter shows too much; a write cannot be taken back.
const WRITES: &[&str] = &["create", "update", "patch", "delete", "deletecollection"];

/// Refuses a write with a parameter that guards other verbs, or whose name is one but for its case.
///
/// # Errors
/// 400 with the parameter's name.
pub fn check(verb: &str, query: &Query) -> Result<(), Status> {
    if !WRITES.contains(&verb) {
        return Ok(());
    }
    for name in query.names() {
        let Some((known, verbs)) = GUARDS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)) else { continue };
        if *known != name {
            return Err(Status::bad_request(format!("unknown query parameter {name:?}: did you mean {known:?}?")));
        }
        if !verbs.contains(&verb) && query.get(name).is_some() {
            return Err(Status::bad_request(format!(
                "query parameter {name:?} is not supported for {verb}; nothing was done"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_with_a_guard_that_would_be_ignored_is_refused() {
        for (verb, query, refused) in [
            ("delete", "dryRun=All&propagationPolicy=Orphan&pretty=true&timeout=5s", false),
            ("delete", "labelSelector=a%3Db", true),
            ("delete", "labelSelector=", false),
            ("delete", "resourceVersion=5", true),
            ("delete", "dryrun=All", true),
            ("deletecollection", "labelselector=a%3Db", true),
            ("deletecollection", "labelSelector=a%3Db&resourceVersion=5", false),
            ("update", "resourceVersion=5", true),
            ("create", "fieldManager=kubectl&fieldValidation=Strict", false),
            ("list", "labelselector=a%3Db&gracePeriodSeconds=5", false),
        ] {
            let found = check(verb, &Query::parse(query));
            assert_eq!(found.is_err(), refused, "{verb} {query}: {found:?}");
        }
    }
}
