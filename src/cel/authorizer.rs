//! The callback behind the `authorizer` variable.

/// Decides the access checks of an expression. It is called synchronously, at most twice in one evaluation.
pub trait Authorizer {
    fn authorize(&self, check: &AccessCheck) -> AccessDecision;
}

/// The attributes of `authorizer.path(..).check(verb)` or `authorizer.group(..).resource(..).check(verb)`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AccessCheck {
    /// Namespace and name of the ServiceAccount to check. `None` means the user of the request.
    pub service_account: Option<(String, String)>,
    pub verb: String,
    /// Set for a non-resource request, in which the fields below are empty.
    pub path: Option<String>,
    pub group: String,
    pub resource: String,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    pub field_selector: String,
    pub label_selector: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AccessDecision {
    pub allowed: bool,
    pub reason: String,
    pub error: Option<String>,
}
