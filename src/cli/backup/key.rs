//! `shoal backup key`: prints the passphrase of the automatic copies of volumes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use crate::arguments::backup::BackupFlags;
use crate::client::Session;
use crate::failure::Failure;
use shoal_archive::GeneratedKey;
use shoal_kube::json::text;
use shoal_plan::cluster::automatic_backups::{KEY_ENTRY, KEY_SECRET};

pub(super) async fn run(session: &Session, flags: &BackupFlags) -> Result<(), Failure> {
    let secret = session.find(&format!("/api/v1/namespaces/kube-system/secrets/{KEY_SECRET}")).await?;
    let missing =
        || Failure::new("the cluster has no key yet: backup.automatic is false, or its upgrade is not finalized");
    let identity = STANDARD.decode(text(&secret.ok_or_else(missing)?, &format!("/data/{KEY_ENTRY}")))?;
    let key = GeneratedKey::derive(&String::from_utf8(identity)?);
    let directory = format!("volumes/.copies/{}", key.repository_name());
    if flags.output.is_some() {
        let output = json!({ "passphrase": key.passphrase(), "directory": directory });
        std::println!("{}", serde_json::to_string_pretty(&output)?);
    } else {
        std::println!("{}", key.passphrase());
        eprintln!(
            "Keep this passphrase outside the cluster. It opens {directory} in each node's data directory, which has \
             the copies of other nodes' volumes and all objects, Secrets included."
        );
    }
    Ok(())
}
