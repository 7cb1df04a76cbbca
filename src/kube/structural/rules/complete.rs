//! Junctors of the root may speak of fields only that the structure has too, so that each check applies to a known value.

use crate::structural::place::Place;
use crate::structural::subschema::{Checks, Subschema};
use crate::structural::violation::Violations;

/// Where a check and its structure are.
#[derive(Clone, Copy)]
struct Places<'a> {
    structure: &'a Place<'a>,
    check: &'a Place<'a>,
}

/// The rule for the root. Kubernetes does not look at junctors further below, and so it is done here.
pub fn rules(root: &Subschema, place: &Place, faults: &mut Violations) {
    junctors(root.checks.as_deref(), root, Places { structure: place, check: place }, faults);
}

fn junctors(checks: Option<&Checks>, structure: &Subschema, places: Places, faults: &mut Violations) {
    let Some(checks) = checks else { return };
    if let Some(not) = &checks.not {
        let check = Place::Field(places.check, "not");
        branch(not, structure, Places { check: &check, ..places }, faults);
    }
    for (name, branches) in [("allOf", &checks.all), ("anyOf", &checks.any), ("oneOf", &checks.one)] {
        let list = Place::Field(places.check, name);
        for (at, schema) in branches.iter().enumerate() {
            let check = Place::Item(&list, at);
            branch(schema, structure, Places { check: &check, ..places }, faults);
        }
    }
}

fn branch(schema: &Subschema, structure: &Subschema, places: Places, faults: &mut Violations) {
    junctors(schema.checks.as_deref(), structure, places, faults);
    if let Some(items) = &schema.items {
        let (place, check) = (Place::Field(places.structure, "items"), Place::Field(places.check, "items"));
        counterpart(items, structure.items.as_deref(), Places { structure: &place, check: &check }, faults);
    }
    let (place, check) = (Place::Field(places.structure, "properties"), Place::Field(places.check, "properties"));
    for (name, field) in &schema.fields {
        let (place, check) = (Place::Key(&place, name), Place::Key(&check, name));
        let declared = structure.fields.get(name).map(|declared| &**declared);
        counterpart(field, declared, Places { structure: &place, check: &check }, faults);
    }
}

fn counterpart(schema: &Subschema, structure: Option<&Subschema>, places: Places, faults: &mut Violations) {
    match structure {
        Some(structure) => branch(schema, structure, places, faults),
        None => faults.required(places.structure.path(), &format!("because it is defined in {}", places.check.path())),
    }
}
