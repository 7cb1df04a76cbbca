//! Builds a kubeconfig for the cluster that the flags select, with other credentials.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use super::{config_file, find_kubeconfig};
use crate::arguments::ClientFlags;
use crate::failure::Failure;
use shoal_mesh::identity::Credential;

/// The cluster entry of the kubeconfig in use.
pub struct KubeconfigTemplate {
    /// The file that it is from.
    pub source: PathBuf,
    /// The default namespace of the new kubeconfig; initially that of the selected context.
    pub namespace: Option<String>,
    name: String,
    cluster: kube::config::Cluster,
}

impl KubeconfigTemplate {
    /// Reads the entry of the selected context.
    ///
    /// # Errors
    /// If the kubeconfig cannot be read.
    pub fn read(flags: &ClientFlags) -> Result<Self, Failure> {
        let (config, source) = config_file::load(flags, find_kubeconfig(flags)?)?;
        let context = config.contexts.into_iter().find(|named| Some(&named.name) == config.current_context.as_ref());
        let context = context.and_then(|named| named.context);
        let namespace = context.as_ref().and_then(|context| context.namespace.clone());
        let name = context.map_or_default(|context| context.cluster);
        let cluster = config.clusters.into_iter().find(|named| named.name == name).and_then(|named| named.cluster);
        Ok(Self { source, namespace, name, cluster: cluster.unwrap_or_default() })
    }

    /// Returns a kubeconfig for `user`. It trusts `bundle` (PEM), or the CAs of the template if that is `None`.
    ///
    /// # Errors
    /// If it cannot be serialized.
    pub fn render(
        &self,
        server: &str,
        bundle: Option<&str>,
        user: &str,
        credential: &Credential,
    ) -> Result<String, Failure> {
        let mut cluster = self.cluster.clone();
        cluster.server = Some(server.to_owned());
        if let Some(bundle) = bundle {
            cluster.certificate_authority_data = Some(STANDARD.encode(bundle));
            cluster.certificate_authority = None;
            // kubectl rejects a kubeconfig that has both this flag and a CA.
            if cluster.insecure_skip_tls_verify.take() == Some(true) {
                cluster.tls_server_name = Some(shoal_mesh::identity::SERVER_NAME.to_owned());
            }
        }
        let name = &self.name;
        let mut context = json!({ "cluster": name, "user": user });
        if let Some(namespace) = &self.namespace {
            shoal_kube::json::set(&mut context, "namespace", namespace.as_str());
        }
        let document = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": name, "preferences": {},
            "clusters": [{ "name": name, "cluster": cluster }],
            "contexts": [{ "name": name, "context": context }],
            "users": [{ "name": user, "user": {
                "client-certificate-data": STANDARD.encode(&credential.certificate_pem),
                "client-key-data": STANDARD.encode(&credential.key_pem),
            } }],
        });
        serde_saphyr::to_string(&document).map_err(|error| Failure::new(error.to_string()))
    }
}
