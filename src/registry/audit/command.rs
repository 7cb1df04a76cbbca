//! Audit records for the writes that controllers, nodes and the manifests directory make without an API request.

use super::log::RequestOrigin;
use super::record::AuditRecord;
use crate::Registry;
use crate::caller::Caller;
use crate::target::ResourceRef;
use shoal_plan::Command;
use shoal_plan::rights::Access;
use shoal_policy::audit::AuditTarget;

/// Links such a write to the `auditID` of the request that caused it.
const CAUSE: &str = "audit.shoal.dev/cause";

impl Registry {
    /// Begins the record of a command, as if it were the equivalent API request.
    pub fn audit_command(&self, caller: &Caller, command: &Command) -> AuditRecord {
        if !self.audit.includes_own_writes() {
            return AuditRecord::default();
        }
        let Access::Object { verb, group, resource, subresource, namespace, name } = command.access() else {
            return AuditRecord::default();
        };
        let catalog = self.catalog();
        let version = match command {
            Command::Create { resource, .. } => catalog.by_id(*resource).map_or("", |row| row.version),
            Command::Event { .. } => "v1",
            Command::Update { key, .. }
            | Command::Patch { key, .. }
            | Command::Apply { key, .. }
            | Command::Bind { key, .. }
            | Command::Delete { key, .. } => catalog.of_key(key).map_or("", |row| row.version),
        };
        let target = AuditTarget { group, version, resource, subresource, namespace, name };
        let record = self.audit_target(caller, verb, target);
        match command {
            Command::Create { body, .. } | Command::Update { body, .. } => record.set_request_object(body),
            Command::Patch { body, .. } | Command::Apply { body, .. } => record.set_request_body(body),
            Command::Bind { node, .. } => record.annotations().add("audit.shoal.dev/node", node.as_str()),
            Command::Delete { .. } | Command::Event { .. } => {}
        }
        record
    }

    /// Begins the record of a write to `object`, as if it were an API request.
    pub fn audit_write(&self, caller: &Caller, verb: &str, object: &ResourceRef<'_>) -> AuditRecord {
        let target = AuditTarget {
            group: object.resource.id.group,
            version: object.resource.version,
            resource: object.resource.id.plural,
            subresource: object.subresource.unwrap_or_default(),
            namespace: object.namespace,
            name: object.name,
        };
        self.audit_target(caller, verb, target)
    }

    fn audit_target(&self, caller: &Caller, verb: &str, target: AuditTarget<'_>) -> AuditRecord {
        let path = path_of(target);
        let Some(selected) = self.audit.select(Some(&caller.identity), verb, &path, Some(target)) else {
            return AuditRecord::default();
        };
        let record = selected.begin(RequestOrigin::default());
        if caller.cause != 0 {
            record.annotations().add(CAUSE, format!("{:016x}", caller.cause));
        }
        record
    }
}

fn path_of(target: AuditTarget<'_>) -> String {
    let AuditTarget { group, version, resource, subresource, namespace, name } = target;
    let root = if group.is_empty() { "/api" } else { "/apis" };
    let scope = if namespace.is_empty() { "" } else { "namespaces" };
    let segments = [root, group, version, scope, namespace, resource, name, subresource];
    segments.into_iter().filter(|segment| !segment.is_empty()).collect::<Vec<_>>().join("/")
}
