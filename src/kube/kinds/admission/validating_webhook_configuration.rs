//! ValidatingWebhookConfiguration: webhooks that may refuse what is written.

use k8s_openapi::api::admissionregistration::v1::ValidatingWebhookConfiguration;

use super::{CATEGORY, WEBHOOKS, webhook_cells, webhooks};
use crate::kinds::plain::Plain;
use crate::print::Printer;
use crate::resource::{Resource, Strategy};
use crate::validate::hooks;

pub(in crate::kinds) fn kind() -> Resource {
    let rules = Plain { defaults: webhooks, counted: &["webhooks"], validate: hooks::webhooks, ..Plain::RULES };
    Resource {
        categories: vec![CATEGORY],
        printer: Printer::new(WEBHOOKS, webhook_cells),
        ..Resource::of::<ValidatingWebhookConfiguration>(Strategy::VERSIONED, rules)
    }
}
