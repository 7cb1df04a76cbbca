//! MutatingWebhookConfiguration: webhooks that may change what is written.

use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;

use super::{CATEGORY, WEBHOOKS, webhook_cells, webhooks};
use crate::default::{items, put};
use crate::kinds::Fields;
use crate::kinds::plain::Plain;
use crate::print::Printer;
use crate::resource::{Resource, Strategy};
use crate::validate::hooks;

pub(in crate::kinds) fn kind() -> Resource {
    let rules = Plain { defaults, counted: &["webhooks"], validate: hooks::webhooks, ..Plain::RULES };
    Resource {
        categories: vec![CATEGORY],
        printer: Printer::new(WEBHOOKS, webhook_cells),
        ..Resource::of::<MutatingWebhookConfiguration>(Strategy::VERSIONED, rules)
    }
}

fn defaults(configuration: &mut Fields) {
    webhooks(configuration);
    items(configuration, "webhooks").for_each(|hook| put(hook, "reinvocationPolicy", "Never"));
}
