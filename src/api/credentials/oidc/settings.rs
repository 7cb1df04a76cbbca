//! The configuration of one issuer.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::rules::ClaimRules;

/// An issuer that is believed, and what its tokens mean here.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OidcSettings {
    /// Its URL, as tokens say it; `https` only.
    pub issuer: String,
    /// Whom its tokens must be for.
    pub client_id: String,
    /// The claim that names the user.
    pub username_claim: String,
    /// What is put before a user's name.
    pub username_prefix: String,
    /// The claim with the user's groups; empty for none.
    pub groups_claim: String,
    /// What is put before a group's name.
    pub groups_prefix: String,
    /// Claims that a token must have, with these values.
    pub required_claims: BTreeMap<String, String>,
    /// Authorities that its certificate may be of, in PEM; `None`: those that the machine believes.
    pub ca_file: Option<PathBuf>,
    /// The file with the client secret for the dashboard's log-in. `None` for a public client.
    pub client_secret_file: Option<PathBuf>,
    /// The scopes of the dashboard's log-in, separated by spaces. Empty: the usual ones that the issuer supports.
    pub login_scopes: String,
    /// CEL expressions. A mapping takes precedence over the claim and the prefix above.
    pub rules: ClaimRules,
}
