//! Who this node is: its certificate, the authorities it trusts, whom it refuses, and how a stranger becomes a node.
//!
//! `keep` holds an identity in its directory (founded, adopted, loaded) over `stored` and `files`; `issue` signs,
//! `inspect` reads certificates back, `bundle` is the trusted authorities, `lifetime` when a certificate is renewed and
//! `renewal` doing so; `live` is the identity at run time, replaceable, whose handshakes `verify` decides; `revocation`
//! who is refused; `token` and `pinned` let a stranger join; `kubeconfig` writes access for clients; `kubelet` signs
//! what Kubernetes' signers for kubelets are asked for; `users` has the records and revocations of user certificates,
//! and `groups` writes subjects with several groups.

mod bundle;
mod files;
mod groups;
mod inspect;
mod issue;
mod keep;
mod kubeconfig;
mod kubelet;
mod lifetime;
mod live;
mod pinned;
mod renewal;
mod repair;
mod request;
mod revocation;
mod serving;
mod space_reserve;
mod stored;
#[cfg(test)]
mod tests;
pub mod token;
mod user_policy;
pub mod users;
mod verify;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use shoal_model::CollectTree as _;

pub use bundle::{Bundle, BundleError, Trusted};
pub use files::write_private;
pub use inspect::{Certificate, certificate_of, first_certificate};
pub use issue::{SignError, SigningAuthority, is_node_name};
pub use keep::{Adoption, HeldKeys, Identity, Keys};
pub use kubeconfig::{CONTEXT, SERVER_NAME, forget_given};
pub use kubelet::{KubeletRequest, ServingAuthority};
pub use lifetime::{Lifetimes, renewal_due};
pub use live::{LiveIdentity, PeerName, PeerRejection, provider};
pub use pinned::{PinError, pinned_client_config};
pub use renewal::{OwnAuthority, Renewal, Signer};
pub use repair::{REPLACE_CA, has_lost_ca_key, repair};
pub use request::{request, request_as, request_for, request_in_groups, requested_key};
pub use revocation::{PAGE, RevocationError, Revocations};
pub use serving::{KubeletCertificate, KubeletNames};
pub use shoal_model::authority::Fingerprint;
pub use space_reserve::prepare_reserve;
pub use token::{JoinToken, TokenRecord};
pub use user_policy::{check_client_usages, is_cluster_identity};

const DAY: Duration = Duration::from_hours(24);

/// How long the cluster's authority is good for.
pub const AUTHORITY_LIFETIME: Duration = DAY.saturating_mul(3650);
/// Certificates start this much in the past, for others whose clock is behind. When one was really made is told by
/// [`Certificate::issued`].
pub const CLOCK_SKEW: Duration = Duration::from_mins(5);
/// How long after its certificate's end a node of the cluster is given another one for the key that it had.
pub const RETURNS_WITHIN: Duration = DAY.saturating_mul(366);
/// What the user name of every node begins with (Kubernetes' node authorizer).
pub const NODE_PREFIX: &str = "system:node:";
/// The group of every node.
pub const NODES_GROUP: &str = "system:nodes";
/// The administrator's user name.
pub const ADMIN: &str = "kubernetes-admin";
/// The group that may do everything.
pub const ADMINS_GROUP: &str = "system:masters";

/// Why the node has no identity. Nothing that was there before has been changed, unless the variant says so.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file system refused.
    #[error("failed to {action} {}", path.display())]
    Io {
        /// What was tried, as a verb.
        action: &'static str,
        /// On what.
        path: PathBuf,
        /// What the operating system said.
        source: std::io::Error,
    },
    /// Other users could read or change a private file or directory.
    #[error("{} is accessible to other users (mode {mode:04o}), but keys must be private: run `chmod {wanted:04o} {}`. \
         If another user may have read it, replace the cluster's keys", path.display(), path.display())]
    Exposed {
        /// The file or directory.
        path: PathBuf,
        /// Its mode.
        mode: u32,
        /// The mode it must have.
        wanted: u32,
    },
    /// A private file belongs to somebody else.
    #[error("{} belongs to user {owner}, not to user {user} that runs this process", path.display())]
    Foreign {
        /// The file or directory.
        path: PathBuf,
        /// Its owner.
        owner: u32,
        /// The user of this process.
        user: u32,
    },
    /// The CA has expired, or is damaged on a node that is no member yet. [`repair`] handles a member's damaged CA.
    #[error("the cluster CA {} cannot be used: {reason}; check the clock. To create or join a cluster with new keys, run \
         `shoal down --reset`, which keeps the local volumes and sets the store and {} aside", path.display(), directory.display())]
    Authority {
        /// The file.
        path: PathBuf,
        /// Its directory.
        directory: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// What a joined node got from its cluster cannot be used; only joining again helps.
    #[error("{} cannot be used: {reason}; run `shoal down --reset`, which keeps the local volumes and sets the store \
         and {} aside, and join again with a new token", path.display(), directory.display())]
    Joined {
        /// The file.
        path: PathBuf,
        /// Its directory.
        directory: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The directory holds an identity of the other kind: it was founded where it should join, or the reverse.
    #[error("{} holds the identity of a node that {there}; to reuse the directory, run `shoal down --reset`, which \
         keeps the local volumes and sets the store and the keys aside", directory.display())]
    Taken {
        /// The directory.
        directory: PathBuf,
        /// What it did, e.g. `has joined a cluster`.
        there: &'static str,
    },
    /// A certificate that was handed over will not do. The present one stays.
    #[error("invalid certificate: {0}")]
    Credential(String),
    /// Trusted authorities that were handed over will not do. The present ones stay.
    #[error("the cluster's CA bundle is invalid")]
    Bundle(#[from] BundleError),
    /// Only a node that has the authority's key can do this.
    #[error("this node does not have the CA key")]
    NoAuthority,
    /// There is no successor of the authority to switch to.
    #[error("there is no new CA to switch to")]
    NoSuccessor,
    /// A certificate could not be made.
    #[error("cannot generate a certificate")]
    Issue(#[from] rcgen::Error),
    /// The TLS library refused the certificates.
    #[error("failed to set up TLS")]
    Tls(#[from] rustls::Error),
    /// The client verifier could not be built.
    #[error("cannot set up client certificate verification")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

impl Error {
    /// Whether a write failed for lack of disk space or quota.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if files::is_disk_full(source))
    }
}

/// What the API's certificate names: where clients find the API, directly or passed on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ApiNames {
    /// Domain of the cluster, e.g. `cluster.local`.
    pub cluster_domain: String,
    /// Addresses of nodes, and the service address of the API.
    pub addresses: BTreeSet<IpAddr>,
    /// Configured DNS names and wildcards.
    pub extra_names: BTreeSet<String>,
}

impl ApiNames {
    /// Adds DNS names, wildcards and IP addresses.
    pub fn extend<'a>(&mut self, names: impl IntoIterator<Item = &'a str>) {
        for name in names {
            match name.parse() {
                Ok(address) => self.addresses.insert(address),
                Err(_) => self.extra_names.insert(name.to_owned()),
            };
        }
    }

    /// Every DNS name: those that Kubernetes' clients expect, and `localhost`.
    pub fn names(&self) -> BTreeSet<String> {
        let fixed = ["localhost", SERVER_NAME, "kubernetes.default", "kubernetes.default.svc"];
        let whole = format!("kubernetes.default.svc.{}", self.cluster_domain);
        fixed.into_iter().map(String::from).chain([whole]).chain(self.extra_names.iter().cloned()).collect_tree()
    }
}

/// What a node asks for whose certificate ends. Its key never leaves it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRequest {
    /// Its name.
    pub name: String,
    /// The signing request (PKCS #10, PEM) of [`request`].
    pub csr_pem: String,
}

/// A certificate with its private key, both PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    /// The certificate; for a node also that of the authority behind it.
    pub certificate_pem: String,
    /// The private key (PKCS #8).
    pub key_pem: String,
}
