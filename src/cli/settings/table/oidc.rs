//! The rows of the table `authn.oidc`.

use super::keep;
use crate::settings::row::{Setting, many, one};
use shoal_api::credentials::oidc::ClaimRules;

pub(super) const SETTINGS: &[Setting] = &[
    many(
        "authn.oidc.issuers",
        "list of URLs",
        "OpenID Connect issuers whose ID tokens are accepted; `https` only. The other `authn.oidc` lists have one item for each issuer, or one item for all.",
        |s, v| keep(&mut s.oidc.issuers, v),
    ).live(),
    many("authn.oidc.client_ids", "list", "Required audience (`aud` claim) of ID tokens.", |s, v| {
        keep(&mut s.oidc.client_ids, v)
    }).live(),
    many(
        "authn.oidc.username_claims",
        "list",
        "Claim that holds the user name. Empty: `sub`. An unverified `email` is rejected.",
        |s, v| keep(&mut s.oidc.username_claims, v),
    ).live(),
    many(
        "authn.oidc.username_prefixes",
        "list",
        "Prefix for user names. Empty: the issuer and `#`, or none for the claim `email`. `-`: none.",
        |s, v| keep(&mut s.oidc.username_prefixes, v),
    ).live(),
    many("authn.oidc.groups_claims", "list", "Claim that holds the user's groups. Empty: no groups.", |s, v| {
        keep(&mut s.oidc.groups_claims, v)
    }).live(),
    many(
        "authn.oidc.groups_prefixes",
        "list",
        "Prefix for group names. An issuer cannot grant a user name or group that begins with `system:`.",
        |s, v| keep(&mut s.oidc.groups_prefixes, v),
    ).live(),
    many("authn.oidc.required_claims", "list of `claim=value`", "Claims that every ID token must have, with their values.", |s, v| {
        keep(&mut s.oidc.required_claims, v)
    }).live(),
    many(
        "authn.oidc.ca_files",
        "list of files",
        "PEM CA bundles for verifying the issuers; the files must exist on every voter and standby. Empty or `-`: the system trust store.",
        |s, v| keep(&mut s.oidc.ca_files, v),
    ).live(),
    many(
        "authn.oidc.client_secret_files",
        "list of files",
        "Files with the client secret for the dashboard's log-in; they must exist on every voter and standby. Empty or `-`: a public client.",
        |s, v| keep(&mut s.oidc.client_secret_files, v),
    ).live(),
    many(
        "authn.oidc.login_scopes",
        "list",
        "Scopes that the dashboard's log-in requests besides `openid`, separated by spaces. Empty or `-`: those of `email`, `profile`, `groups` and `offline_access` that the issuer supports.",
        |s, v| keep(&mut s.oidc.login_scopes, v),
    ).live(),
    one(
        "authn.oidc.rules",
        "YAML",
        "CEL rules for ID tokens: a list of entries with `issuer.url`, `claimValidationRules`, `claimMappings` and `userValidationRules`, as in Kubernetes' AuthenticationConfiguration. Empty: none.",
        |s, v| {
            s.oidc.rules = ClaimRules::parse_list(v).map_err(|error| format!("a list of valid rules ({error})"))?;
            Ok(())
        },
    ).live(),
];
