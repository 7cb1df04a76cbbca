//! Maps the method and the path of a request below `/shoal/v1` to its operation.

use super::access::AccessRoute;
use super::input::name;
use crate::handlers::backup;
use shoal_kube::status::{Reason, Status};

/// What a request asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum AdminRoute {
    Members,
    Quorum,
    Status,
    MemberReport(String),
    Tunnels(String),
    Drain(String),
    Recovery,
    Recover,
    Backup,
    BackupBeforeRestore,
    AutomaticCopies,
    RescueVolumes,
    Restore(backup::RestoreStep),
    MoveActor(String),
    Leave(String),
    CreateToken,
    Tokens,
    RevokeToken(String),
    Access(AccessRoute),
}

pub(super) fn parse(method: &str, path: &str) -> Result<AdminRoute, Status> {
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
    let ["shoal", "v1", rest @ ..] = parts.as_slice() else { return Err(Status::no_such_path()) };
    if let Some(route) = AccessRoute::parse(method, rest) {
        return Ok(AdminRoute::Access(route));
    }
    match (method, rest) {
        ("GET" | "HEAD", ["members"]) => Ok(AdminRoute::Members),
        ("GET" | "HEAD", ["members", node, "report"]) => Ok(AdminRoute::MemberReport(name(node)?)),
        ("GET" | "HEAD", ["members", node, "tunnels"]) => Ok(AdminRoute::Tunnels(name(node)?)),
        ("GET" | "HEAD", ["quorum"]) => Ok(AdminRoute::Quorum),
        ("GET" | "HEAD", ["status"]) => Ok(AdminRoute::Status),
        ("POST", ["members", node, "drain"]) => Ok(AdminRoute::Drain(name(node)?)),
        ("GET" | "HEAD", ["recover"]) => Ok(AdminRoute::Recovery),
        ("POST", ["recover"]) => Ok(AdminRoute::Recover),
        ("GET", ["backup"]) => Ok(AdminRoute::Backup),
        ("POST", ["backup", "before-restore"]) => Ok(AdminRoute::BackupBeforeRestore),
        ("GET", ["volumes", "copies"]) => Ok(AdminRoute::AutomaticCopies),
        ("POST", ["volumes", "rescue"]) => Ok(AdminRoute::RescueVolumes),
        ("POST", ["restore", step @ ..]) => backup::RestoreStep::parse(step).map(AdminRoute::Restore),
        ("POST", ["actors", actor, "move"]) => Ok(AdminRoute::MoveActor(name(actor)?)),
        ("POST", ["members", node, "leave"]) => Ok(AdminRoute::Leave(name(node)?)),
        ("GET" | "HEAD", ["tokens"]) => Ok(AdminRoute::Tokens),
        ("POST", ["tokens"]) => Ok(AdminRoute::CreateToken),
        ("DELETE", ["tokens", id]) => Ok(AdminRoute::RevokeToken(name(id)?)),
        (
            _,
            ["members" | "tokens" | "quorum" | "status" | "recover" | "backup" | "restore" | "authority" | "users"]
            | ["members", _, "leave" | "drain" | "report" | "tunnels"]
            | ["actors", _, "move"]
            | ["tokens", _]
            | ["volumes", "copies" | "rescue"]
            | ["authority", "rotate" | "finish"]
            | ["users", "revoke"],
        ) => Err(Status::new(
            Reason::MethodNotAllowed,
            "the server does not allow this method on the requested resource",
        )),
        _ => Err(Status::no_such_path()),
    }
}
