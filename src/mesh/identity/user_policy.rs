//! The rules of the signer `kubernetes.io/kube-apiserver-client` for user names and key usages.

/// Prefixes of the identities that the cluster authenticates by other means. A certificate with such a name would share their
/// role bindings, field managers and event sources, and would survive the removal of the node or ServiceAccount.
const CLUSTER_PREFIXES: [&str; 4] = ["system:node:", "system:controller:", "system:serviceaccount:", "system:shoal:"];
const ANONYMOUS: &str = "system:anonymous";
const CLIENT_AUTH: &str = "client auth";

/// Whether `user` names a node, a controller, a ServiceAccount or the anonymous user. No user certificate has such a name.
///
/// Other `system:` names, such as `system:kube-scheduler`, are ordinary users with the permissions that RBAC gives them.
pub fn is_cluster_identity(user: &str) -> bool {
    user == ANONYMOUS || CLUSTER_PREFIXES.iter().any(|prefix| user.starts_with(prefix))
}

/// Checks the `usages` of a CertificateSigningRequest for a client certificate.
///
/// # Errors
/// Kubernetes' message for the `Failed` condition (`pkg/controller/certificates/signer/signer.go`).
pub fn check_client_usages(usages: &[&str]) -> Result<(), String> {
    let is_allowed = |usage: &str| matches!(usage, CLIENT_AUTH | "digital signature" | "key encipherment");
    if let Some(usage) = usages.iter().find(|usage| !is_allowed(usage)) {
        return Err(format!("invalid usage for client certificate: {usage}"));
    }
    if !usages.contains(&CLIENT_AUTH) {
        return Err(format!("missing required usage for client certificate: {CLIENT_AUTH}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_usages_need_client_auth_and_allow_no_other_purpose() {
        assert_eq!(check_client_usages(&["client auth"]), Ok(()));
        assert_eq!(check_client_usages(&["digital signature", "key encipherment", "client auth"]), Ok(()));
        assert!(check_client_usages(&["digital signature"]).unwrap_err().starts_with("missing required usage"));
        assert!(check_client_usages(&["client auth", "server auth"]).unwrap_err().ends_with(": server auth"));
    }
}
