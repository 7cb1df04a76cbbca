//! The causes that a validation gathers, and the rules that a single field can break.
//!
//! A limit of one field is data ([`Limit`]); a rule that relates fields to each other is a function that takes them.

use serde_json::Value;

use super::field::Field;
use crate::status::Cause;

/// At most this many causes are gathered for an object; a hostile one could have millions.
const CAUSES_MAX: usize = 100;
/// Causes repeat the values that they are about. No more are added after this many bytes of messages.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// What a syntax has against a text; empty where nothing.
pub type Syntax = fn(&str) -> Vec<String>;

/// What a single field must be.
#[derive(Debug, Clone, Copy)]
pub enum Limit {
    /// There, and not empty.
    Required,
    /// One of these, where it is there.
    OneOf(&'static [&'static str]),
    /// One of these; missing is none of them.
    MustBe(&'static [&'static str]),
    /// A number between these, where it is there.
    Between(i64, i64),
    /// A number of 0 or more, where it is there.
    NotNegative,
    /// Rights of a file, where they are there.
    FileMode,
    /// A text of this syntax, where it is not empty.
    Text(Syntax),
    /// A text of this syntax; missing counts as empty.
    Name(Syntax),
    /// A text of this syntax, where it is there, even empty.
    Given(Syntax),
    /// Required, and one of these.
    Choice(&'static [&'static str]),
    /// A text of at most so many bytes.
    Bytes(usize),
    /// A list or map of at most so many items.
    Items(usize),
}

/// Limits of the fields of one object, in the order in which faults are told.
pub type FieldLimits = &'static [(&'static str, Limit)];

/// The causes found so far.
#[derive(Debug, Default)]
pub struct Causes(Vec<Cause>);

impl Causes {
    /// All of them.
    pub fn into_vec(self) -> Vec<Cause> {
        self.0
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds those of another validation.
    pub fn append(&mut self, others: Self) {
        self.0.extend(others.0);
        self.0.truncate(CAUSES_MAX);
    }

    /// Drops those that are known already.
    pub fn forget(&mut self, known: &[Cause]) {
        self.0.retain(|cause| !known.contains(cause));
    }

    /// Whether more are not taken, so that there may be others.
    pub fn is_full(&self) -> bool {
        self.0.len() >= CAUSES_MAX || self.0.iter().map(|cause| cause.message.len()).sum::<usize>() > MESSAGE_BYTES_MAX
    }

    /// A cause that another validation found, where there is room.
    pub fn add(&mut self, cause: impl FnOnce() -> Cause) {
        if !self.is_full() {
            self.0.push(cause());
        }
    }

    /// A missing value.
    pub fn required(&mut self, field: &Field, detail: &str) {
        self.add(|| Cause::required(field.path(), detail));
    }

    /// A wrong value.
    pub fn invalid(&mut self, field: &Field, detail: &str) {
        self.add(|| Cause::invalid(field.path(), shown(field), detail));
    }

    /// A wrong value that is told as another one: a part of it, or what it belongs to.
    pub fn invalid_as(&mut self, field: &Field, told: impl Into<Value>, detail: &str) {
        self.add(|| Cause::invalid(field.path(), &told.into(), detail));
    }

    /// A wrong value that is not repeated.
    pub fn invalid_unshown(&mut self, field: &Field, detail: &str) {
        self.add(|| Cause {
            reason: "FieldValueInvalid",
            message: format!("Invalid value: {detail}"),
            field: field.path(),
        });
    }

    /// A wrong list or structure; a missing one is told as null.
    pub fn invalid_whole(&mut self, field: &Field, detail: &str) {
        self.add(|| Cause::invalid(field.path(), field.value(), detail));
    }

    /// A value outside a fixed set.
    pub fn not_supported(&mut self, field: &Field, allowed: &[&str]) {
        self.add(|| Cause::not_supported(field.path(), shown(field), allowed));
    }

    /// A value, told as another one, outside a fixed set.
    pub fn not_supported_as(&mut self, field: &Field, told: &Value, allowed: &[&str]) {
        self.add(|| Cause::not_supported(field.path(), told, allowed));
    }

    /// A value that nothing has.
    pub fn not_found(&mut self, field: &Field) {
        self.add(|| Cause::not_found(field.path(), shown(field)));
    }

    /// A name that is none of those that `detail` gives.
    pub fn not_found_among(&mut self, field: &Field, name: &str, detail: &str) {
        self.add(|| {
            let mut cause = Cause::not_found(field.path(), &name.into());
            cause.message = format!("{}: {detail}", cause.message);
            cause
        });
    }

    /// A value that is there already.
    pub fn duplicate(&mut self, field: &Field) {
        self.add(|| Cause::duplicate(field.path(), shown(field)));
    }

    /// A value, told as another one, that is there already.
    pub fn duplicate_as(&mut self, field: &Field, told: impl Into<Value>) {
        self.add(|| Cause::duplicate(field.path(), &told.into()));
    }

    /// A field that may not be set here, or may not change.
    pub fn forbidden(&mut self, field: &Field, detail: &str) {
        self.add(|| Cause::forbidden(field.path(), detail));
    }

    /// A value of too many bytes.
    pub fn too_long(&mut self, field: &Field, max: usize) {
        self.add(|| Cause::too_long(field.path(), max));
    }

    /// A list of too many items.
    pub fn too_many(&mut self, field: &Field, max: usize) {
        self.add(|| Cause::too_many(field.path(), field.len(), max));
    }

    /// A text against its syntax, whatever it is.
    pub fn syntax(&mut self, field: &Field, syntax: Syntax) {
        self.syntax_of(field, field.text(), syntax);
    }

    /// A text that a field holds against its syntax.
    pub fn syntax_of(&mut self, field: &Field, text: &str, syntax: Syntax) {
        for complaint in syntax(text) {
            self.invalid_as(field, text, &complaint);
        }
    }

    /// The fields of an object against their limits.
    pub fn limits(&mut self, object: &Field, limits: FieldLimits) {
        for (name, limit) in limits {
            self.limit(&object.get(name), *limit);
        }
    }

    /// A field against a limit.
    pub fn limit(&mut self, field: &Field, limit: Limit) {
        let among = |allowed: &[&str]| allowed.contains(&field.text());
        match limit {
            Limit::Required | Limit::Choice(_) if field.is_empty() => self.required(field, ""),
            Limit::OneOf(allowed) if field.is_set() && !among(allowed) => self.not_supported(field, allowed),
            Limit::MustBe(allowed) | Limit::Choice(allowed) if !among(allowed) => self.not_supported(field, allowed),
            Limit::Between(least, most) if field.int().is_some_and(|number| !(least..=most).contains(&number)) => {
                self.invalid(field, &format!("must be between {least} and {most}, inclusive"));
            }
            Limit::NotNegative if field.int().is_some_and(|number| number < 0) => {
                self.invalid(field, "must be greater than or equal to 0");
            }
            Limit::FileMode if field.int().is_some_and(|mode| !(0..=0o777).contains(&mode)) => {
                self.invalid(field, "must be a number between 0 and 0777 (octal), both inclusive");
            }
            Limit::Text(syntax) if !field.text().is_empty() => self.syntax(field, syntax),
            Limit::Given(syntax) if field.is_set() => self.syntax(field, syntax),
            Limit::Bytes(most) if field.text().len() > most => self.too_long(field, most),
            Limit::Items(most) if field.len() > most => self.too_many(field, most),
            Limit::Name(syntax) => self.syntax(field, syntax),
            _ => {}
        }
    }

    /// The fields of an object that exclude each other; how many are set. All but the first are told as forbidden.
    pub fn exclusive<'n>(&mut self, object: &Field, names: &[&'n str], detail: &str) -> Option<&'n str> {
        let mut set = names.iter().filter(|name| object.get(name).is_set());
        let first = set.next();
        for other in set {
            self.forbidden(&object.get(other), detail);
        }
        first.copied()
    }
}

/// A missing text is told as an empty one.
fn shown<'v>(field: &Field<'v, '_>) -> &'v Value {
    const EMPTY: &Value = &Value::String(String::new());
    if field.is_set() { field.value() } else { EMPTY }
}
