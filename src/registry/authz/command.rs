//! Planned commands as requests: those of nodes and control actors are authorized like anybody's.

use super::{ALL_FIELDS, Named, RequestAttributes};
use crate::identity::Identity;
use shoal_plan::Command;
use shoal_plan::rights::Access;

/// What `command` asks to do.
pub fn action_of<'a>(identity: &'a Identity, command: &'a Command) -> RequestAttributes<'a> {
    match command.access() {
        Access::Object { verb, group, resource: plural, subresource, namespace, name } => {
            let object = Named { group, plural, subresource, namespace, name, fields: &ALL_FIELDS };
            RequestAttributes { identity, verb, path: "", object: Some(object) }
        }
        Access::Path { verb, path } => RequestAttributes { identity, verb, path, object: None },
    }
}
