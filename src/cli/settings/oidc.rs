//! Issuers of outside users: lists with an item for each issuer, or one item for all of them.

use std::collections::BTreeMap;

use super::{Error, Origin};
use shoal_api::credentials::oidc::{ClaimRules, OidcSettings};

/// The lists as they were read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OidcLists {
    pub issuers: Vec<String>,
    pub client_ids: Vec<String>,
    pub username_claims: Vec<String>,
    pub username_prefixes: Vec<String>,
    pub groups_claims: Vec<String>,
    pub groups_prefixes: Vec<String>,
    pub required_claims: Vec<String>,
    pub ca_files: Vec<String>,
    pub client_secret_files: Vec<String>,
    pub login_scopes: Vec<String>,
    pub rules: Vec<ClaimRules>,
}

/// Stands for nothing, where the default is something.
const NOTHING: &str = "-";

impl OidcLists {
    /// What each issuer is believed for.
    pub fn issuers(&self) -> Result<Vec<OidcSettings>, Error> {
        let client_ids = self.each("client_ids", &self.client_ids)?;
        let claims = self.each("username_claims", &self.username_claims)?;
        let prefixes = self.each("username_prefixes", &self.username_prefixes)?;
        let groups = self.each("groups_claims", &self.groups_claims)?;
        let groups_prefixes = self.each("groups_prefixes", &self.groups_prefixes)?;
        let ca_files = self.each("ca_files", &self.ca_files)?;
        let client_secret_files = self.each("client_secret_files", &self.client_secret_files)?;
        let login_scopes = self.each("login_scopes", &self.login_scopes)?;
        let required = self.required()?;
        // A misspelled URL must not leave an issuer without its rules.
        let is_unknown = |url: &&str| !self.issuers.iter().any(|issuer| issuer == url);
        if let Some(url) = self.rules.iter().filter_map(ClaimRules::issuer).find(is_unknown) {
            return Err(wrong("rules", "entries for the URLs in authn.oidc.issuers", url));
        }
        let rules_for = |issuer: Option<&str>| self.rules.iter().find(|rules| rules.issuer() == issuer);
        let set = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty() && text != NOTHING);
        let mut all = Vec::new();
        for (at, issuer) in self.issuers.iter().enumerate() {
            let of = |list: &[&str]| list.get(at).copied().unwrap_or_default().to_owned();
            if !issuer.starts_with("https://") {
                return Err(wrong("issuers", "URLs that begin with https://", issuer));
            }
            if of(&client_ids).is_empty() {
                return Err(wrong("client_ids", "one client ID for each issuer, or one for all issuers", ""));
            }
            let claim = Some(of(&claims)).filter(|claim| !claim.is_empty()).unwrap_or_else(|| "sub".to_owned());
            // Two issuers may both know a jane; only addresses are the same everywhere.
            let prefix = match of(&prefixes) {
                own if own.is_empty() && claim != "email" => format!("{issuer}#"),
                own => set(&own).unwrap_or_default(),
            };
            all.push(OidcSettings {
                issuer: issuer.clone(),
                client_id: of(&client_ids),
                username_claim: claim,
                username_prefix: prefix,
                groups_claim: of(&groups),
                groups_prefix: set(&of(&groups_prefixes)).unwrap_or_default(),
                required_claims: required.clone(),
                ca_file: set(&of(&ca_files)).map(Into::into),
                client_secret_file: set(&of(&client_secret_files)).map(Into::into),
                login_scopes: set(&of(&login_scopes)).unwrap_or_default(),
                rules: rules_for(Some(issuer)).or_else(|| rules_for(None)).cloned().unwrap_or_default(),
            });
        }
        Ok(all)
    }

    fn each<'a>(&self, name: &str, list: &'a [String]) -> Result<Vec<&'a str>, Error> {
        let count = self.issuers.len();
        match list {
            [] => Ok(Vec::new()),
            [one] => Ok(vec![one; count]),
            all if all.len() == count => Ok(all.iter().map(String::as_str).collect()),
            all => Err(wrong(name, &format!("{count} items, one for each issuer, or one for all"), &all.join(","))),
        }
    }

    fn required(&self) -> Result<BTreeMap<String, String>, Error> {
        let read = |text: &String| {
            let (claim, value) = text
                .split_once('=')
                .ok_or_else(|| wrong("required_claims", "claims with values in the form claim=value", text))?;
            Ok((claim.to_owned(), value.to_owned()))
        };
        self.required_claims.iter().map(read).collect()
    }
}

fn wrong(name: &str, expected: &str, value: &str) -> Error {
    let key = format!("authn.oidc.{name}");
    Error::Value { origin: Origin::Derived, key, expected: expected.to_owned(), value: value.to_owned() }
}
