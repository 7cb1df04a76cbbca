//! The roles that every cluster has, and who has them: made anew where somebody deletes them, and given what is missing where a
//! newer release has more, unless they say that they are not to be touched.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::Value;

use crate::kept::{KeptObjects, encode_table, may_be_mended};
use shoal_kube::json::list;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::rights::controllers;
use shoal_plan::rights::table::{AUTO_UPDATE, read};
use shoal_plan::write;

const TABLE: &str = include_str!("defaults.txt");

static DEFAULTS: LazyLock<BTreeMap<ObjectKey, Box<str>>> =
    LazyLock::new(|| encode_table(read(TABLE).into_iter().chain(controllers::objects())));

/// Keeps them.
pub const DEFAULT_ROLES: KeptObjects = KeptObjects {
    name: "default-role-controller",
    resources: &[id::CLUSTER_ROLES, id::CLUSTER_ROLE_BINDINGS, id::ROLES, id::ROLE_BINDINGS],
    wanted: &DEFAULTS,
    mended: completed,
};

/// The object with the rules or subjects that it lacks; `None` where it has all, or is to be left alone.
fn completed(mut object: Value, wanted: &Value) -> Option<Value> {
    if !may_be_mended(&object, AUTO_UPDATE) {
        return None;
    }
    let field = if wanted.get("subjects").is_some() { "subjects" } else { "rules" };
    let pointer = format!("/{field}");
    let has = list(&object, &pointer);
    let missing = list(wanted, &pointer).iter().filter(|one| !has.contains(one));
    let all: Vec<Value> = has.iter().chain(missing).cloned().collect();
    if all.len() == has.len() {
        return None;
    }
    write::set(&mut object, field, all.into());
    Some(object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_kube::catalog::Catalog;

    #[test]
    fn every_line_of_the_table_makes_a_part_of_an_object_that_is_valid() {
        let lines = TABLE.lines().filter(|line| !line.starts_with('#'));
        let of_controllers =
            include_str!("../../plan/rights/controllers.txt").lines().filter(|line| !line.starts_with(['#', ' ']));
        assert_eq!(DEFAULTS.len(), lines.filter(|line| !line.starts_with(' ')).count() + 2 * of_controllers.count());
        for (key, object) in DEFAULTS.iter() {
            let object = &serde_json::from_str::<Value>(object).unwrap();
            let row = Catalog::built_in().of_key(key).unwrap();
            let mut body = object.clone();
            shoal_kube::default::apply(row, &mut body);
            assert_eq!(&body, object, "defaults change nothing, so that it is written once");
            assert_eq!(shoal_kube::validate::create(row, &body), Vec::new(), "{key}");
        }
    }
}
