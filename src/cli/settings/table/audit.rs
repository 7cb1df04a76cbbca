//! The rows of the table `audit`.

use crate::settings::parse;
use crate::settings::row::{Setting, one};

const MIN_LOG_BYTES: u64 = 1 << 20;

pub(super) const SETTINGS: &[Setting] = &[
    one(
        "audit.policy_file",
        "file",
        "Audit policy (`audit.k8s.io/v1`). Empty: clients' writes are recorded at level `Metadata`, except Leases, Events, node status and reviews.",
        |s, v| {
            s.node.api.audit.policy_file = v.into();
            Ok(())
        },
    ),
    one(
        "audit.log_path",
        "file",
        "File to which the node appends audit events. A relative path is below the data directory. `-`: standard output. Empty: no file.",
        |s, v| {
            s.node.api.audit.log_path = v.into();
            Ok(())
        },
    ),
    one("audit.log_max_size", "size", "Size at which the audit log is rotated; at least 1Mi.", |s, v| {
        s.node.api.audit.log_max_size = Some(parse::size(v)?)
            .filter(|bytes| *bytes >= MIN_LOG_BYTES)
            .ok_or("a size of at least 1Mi, such as 100Mi")?;
        Ok(())
    }),
    one(
        "audit.log_max_backups",
        "0 to 1000",
        "Number of rotated audit logs to retain; older ones are deleted.",
        |s, v| parse::number(v, 0..=1000).map(|count| s.node.api.audit.log_max_backups = count),
    ),
    one(
        "audit.webhook_config_file",
        "file",
        "Kubeconfig of a webhook that receives the audit events in batches. Empty: none.",
        |s, v| {
            s.node.api.audit.webhook_config_file = v.into();
            Ok(())
        },
    ),
];
