//! ServiceAccount: who a pod is to the API.

use k8s_openapi::api::core::v1::ServiceAccount;

use crate::default::items;
use crate::kinds::Fields;
use crate::kinds::plain::Plain;
use crate::print::Printer;
use crate::resource::{Resource, Strategy, Subresource, Verb};

pub(in crate::kinds) fn kind() -> Resource {
    let token = Subresource {
        name: "token",
        group_version: Some(("authentication.k8s.io", "v1")),
        type_name: Some("io.k8s.api.authentication.v1.TokenRequest"),
        verbs: &[Verb::Create],
        ..Subresource::status("TokenRequest")
    };
    Resource {
        short_names: vec!["sa"],
        subresources: vec![token],
        printer: Printer::with_age(),
        ..Resource::of::<ServiceAccount>(
            Strategy { shows_deleted: true, ..Strategy::PLAIN },
            Plain { defaults, ..Plain::RULES },
        )
    }
}

/// Secrets are referred to by name only.
fn defaults(account: &mut Fields) {
    items(account, "secrets").for_each(|secret| secret.retain(|field, _| field == "name"));
}
