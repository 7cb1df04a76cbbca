//! DeviceClass: devices that a claim may ask for by one name.

use k8s_openapi::api::resource::v1::DeviceClass;

use crate::kinds::plain::Plain;
use crate::print::Printer;
use crate::resource::{Resource, Strategy};
use crate::validate::devices;

pub(in crate::kinds) fn kind() -> Resource {
    let rules = Plain { counted: &["spec"], validate: devices::class, ..Plain::RULES };
    Resource {
        printer: Printer::with_age(),
        ..Resource::of::<DeviceClass>(Strategy { shows_deleted: true, ..Strategy::PLAIN }, rules)
    }
}
