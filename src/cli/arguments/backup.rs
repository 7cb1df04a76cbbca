//! Flags of `shoal backup` and `shoal restore`.

use std::path::PathBuf;

use clap::Args;

use super::ClientFlags;
use super::bucket::S3Flags;
use crate::confirm::Confirmation;
use crate::failure::Failure;
use shoal_actors::cluster::backups::host_paths::PATH_SEPARATOR;

const BACKUP_EXAMPLES: &str = "Examples:
  shoal backup cluster.backup --passphrase-file passphrase.txt
  shoal backup cluster.backup --recipient age1...
  shoal backup list
  shoal backup list -o json
  shoal backup key > passphrase.txt
  shoal backup --volumes /mnt/backups --passphrase-file passphrase.txt --keep 7
  shoal backup schedule /mnt/backups --passphrase-file passphrase.txt --every 6h --keep 28
  shoal backup verify /mnt/backups --passphrase-file passphrase.txt

A backup file holds all objects of the cluster, Secrets included, but no volume data. A repository
also holds the data of local volumes. It is a directory or s3:https://HOST/BUCKET[/PREFIX][?region=NAME].";

const RESTORE_EXAMPLES: &str = "Examples:
  shoal restore cluster.backup --dry-run
  shoal restore cluster.backup
  shoal restore cluster.backup --namespace default
  shoal restore secret.backup --passphrase-file passphrase.txt
  shoal restore /mnt/backups --passphrase-file passphrase.txt --map-node old1=new1";

/// Flags of `shoal backup`.
#[derive(Debug, Args)]
#[command(
    after_help = BACKUP_EXAMPLES,
    override_usage = "shoal backup [OPTIONS] <FILE>\n       shoal backup --volumes [OPTIONS] <REPOSITORY>\n       \
                      shoal backup list [OPTIONS] [REPOSITORY]\n       shoal backup verify [OPTIONS] <REPOSITORY|FILE>\n       \
                      shoal backup prune --keep <COUNT> [OPTIONS] <REPOSITORY>\n       \
                      shoal backup schedule [OPTIONS] <REPOSITORY|--off>\n       shoal backup key [OPTIONS]"
)]
pub struct BackupFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// Encrypt with the passphrase in the first line of this file
    #[arg(long, value_name = "FILE", group = "keys")]
    pub passphrase_file: Option<PathBuf>,
    /// Encrypt for this age public key (repeatable) [default: the setting backup.recipients]
    #[arg(long, value_name = "KEY", group = "keys")]
    pub recipient: Vec<String>,
    /// Write the file unencrypted, although it holds every Secret
    #[arg(long, group = "keys")]
    pub plain: bool,
    /// With `verify`: decrypt a backup file with an age private key from this file
    #[arg(long, value_name = "FILE", group = "keys", requires = "repository")]
    pub identity_file: Option<PathBuf>,
    /// Include the data of local volumes, and write to a repository instead of a file
    #[arg(long, conflicts_with_all = ["plain", "recipient", "repository"])]
    pub volumes: bool,
    /// Retain this many backups in a repository and delete older ones [default: all; with `schedule`, backup.keep]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub keep: Option<u16>,
    /// With `schedule`: the interval between backups [default: the setting backup.every]
    #[arg(long, value_name = "DURATION")]
    pub every: Option<String>,
    /// With `schedule`: end the scheduled backups to a repository
    #[arg(long, conflicts_with_all = ["repository", "every", "keep", "keys"])]
    pub off: bool,
    /// With --volumes: if the last backup is partial and began in the last 12 hours, save only the volumes that it lacks
    #[arg(long, requires = "volumes")]
    pub retry: bool,
    /// With --volumes: create a repository although the cluster has recorded backups at this location
    #[arg(long, requires = "volumes")]
    pub new_repository: bool,
    /// With `prune`: also delete the last versions of these PersistentVolumes from expired backups
    #[arg(long, value_name = "PV,...", value_delimiter = ',', requires_all = ["keep", "repository"])]
    pub forget_volume: Vec<String>,
    /// How to reach a bucket
    #[command(flatten)]
    pub s3: S3Flags,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"])]
    pub output: Option<String>,
    /// File to write, with mode 0600; or `list` (`ls`) to list the scheduled backups. Use ./list for a file of that name
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The repository to `list`, `verify`, `prune` or `schedule`
    #[arg(value_name = "REPOSITORY")]
    pub repository: Option<PathBuf>,
}

/// Flags of `shoal restore`.
#[derive(Debug, Args)]
#[command(
    after_help = RESTORE_EXAMPLES,
    mut_arg("namespace", |flag| flag.help("Restore only this namespace [default: the whole cluster]"))
)]
pub struct RestoreFlags {
    /// How to reach the API
    #[command(flatten)]
    pub client: ClientFlags,
    /// List the objects that would be created, replaced or deleted, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Whether to ask
    #[command(flatten)]
    pub confirmation: Confirmation,
    /// Decrypt with the passphrase in the first line of this file
    #[arg(long, value_name = "FILE", group = "keys")]
    pub passphrase_file: Option<PathBuf>,
    /// Decrypt with an age private key from this file, as written by age-keygen
    #[arg(long, value_name = "FILE", group = "keys")]
    pub identity_file: Option<PathBuf>,
    /// How to reach a bucket
    #[command(flatten)]
    pub s3: S3Flags,
    /// Restore this backup of the repository [default: the newest complete one]
    #[arg(long, value_name = "ID")]
    pub backup: Option<String>,
    /// Put the volumes of the backup's node OLD on the node NEW (repeatable) [default: chosen by name and free space]
    #[arg(long, value_name = "OLD=NEW", value_parser = parse_node_pair)]
    pub map_node: Vec<(String, String)>,
    /// Replace existing volume data: of these PersistentVolumeClaims ([NAMESPACE/]NAME) and host paths, or of all. Their pods must be stopped
    #[arg(long, value_name = "PVC,...", num_args = 0..=1, require_equals = true, value_delimiter = ',')]
    pub overwrite_volumes: Option<Vec<String>>,
    /// Take the newest version in any backup: of these PersistentVolumeClaims ([NAMESPACE/]NAME), or of all, also deleted ones
    #[arg(long, value_name = "PVC,...", num_args = 0..=1, require_equals = true, value_delimiter = ',')]
    pub newest_volumes: Option<Vec<String>>,
    /// Continue even if a node's trash cannot keep overwritten or newer volume data, or a host path cannot be restored
    #[arg(long)]
    pub accept_data_loss: bool,
    /// Restore the backup of an encrypted cluster even if this cluster does not encrypt pod traffic
    #[arg(long, conflicts_with = "abandon")]
    pub accept_plain_text: bool,
    /// Confirm that the cluster of the backup is gone, and use its NFS and other shared volumes [default: put them on hold]
    #[arg(long, conflicts_with = "abandon")]
    pub take_over_shared_volumes: bool,
    /// Give up an interrupted restore: controllers resume on the objects as they are
    #[arg(long, conflicts_with_all = ["file", "dry_run", "keys", "output", "backup", "map_node", "overwrite_volumes"])]
    #[arg(conflicts_with_all = ["newest_volumes", "accept_data_loss"])]
    pub abandon: bool,
    /// Output format
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"])]
    pub output: Option<String>,
    /// Backup file or repository to restore
    #[arg(value_name = "FILE", required_unless_present = "abandon")]
    pub file: Option<PathBuf>,
}

impl BackupFlags {
    /// Whether this is `shoal backup list`. With an encryption flag or `--plain`, the word is a file name.
    pub fn is_list(&self) -> bool {
        self.is_word("list") || self.is_word("ls")
    }

    /// The same for any subcommand without a repository.
    pub fn is_word(&self, word: &str) -> bool {
        let has_keys = self.plain || self.passphrase_file.is_some() || !self.recipient.is_empty();
        !has_keys && self.file.to_str() == Some(word)
    }
}

impl RestoreFlags {
    /// Whether `claim`, as `NAMESPACE/NAME`, is in the scope of the restore.
    pub fn includes(&self, claim: &str) -> bool {
        self.client.namespace.as_deref().is_none_or(|namespace| claim.split('/').next() == Some(namespace))
    }

    /// Whether a flag with an optional list of claims applies to `claim`.
    pub fn selects(&self, names: Option<&[String]>, claim: &str) -> bool {
        names.is_some_and(|names| names.is_empty() || names.iter().any(|name| self.is_named(name, claim)))
    }

    /// Rejects a value of `flag` that is none of the `claims`.
    pub fn check_claims(&self, flag: &str, names: Option<&[String]>, claims: &[&str]) -> Result<(), Failure> {
        let is_unknown =
            |name: &&String| !claims.iter().any(|claim| self.includes(claim) && self.is_named(name, claim));
        let Some(name) = names.into_iter().flatten().find(is_unknown) else { return Ok(()) };
        Err(Failure::usage(format!(
            "{flag}: the restore includes no local volume of the claim {name:?}; without --namespace, write \
             NAMESPACE/NAME"
        )))
    }

    fn is_named(&self, name: &str, claim: &str) -> bool {
        let in_namespace = self.client.namespace.as_ref().map(|namespace| format!("{namespace}/{name}"));
        let is_path = claim.split_once(PATH_SEPARATOR).is_some_and(|(_, path)| path == name.trim_end_matches('/'));
        !name.is_empty() && (claim == name || is_path || in_namespace.as_deref() == Some(claim))
    }
}

pub(super) fn parse_node_pair(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').filter(|(old, new)| !old.is_empty() && !new.is_empty());
    pair.map(|(old, new)| (old.to_owned(), new.to_owned())).ok_or("expected two node names, as in old1=new1")
}
