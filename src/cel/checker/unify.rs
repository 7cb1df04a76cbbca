//! Assignability and the inference of type parameters, with cel-go's results.
//!
//! A short expression can have an exponentially large type, such as `x.map(a, {a: a}).map(b, {b: b})`. Every visit of a
//! type therefore costs a step, and both one operation and the whole check have a limit.

use std::sync::Arc;

use crate::function::Param;
use crate::types::Type;

/// Steps of one operation. This also limits the size of a type and the depth of recursion.
const OPERATION_STEPS: usize = 1024;

/// Steps of a whole check: a base, an allowance for each node of the tree, and a maximum.
const BASE_STEPS: usize = 32_768;
const STEPS_PER_NODE: usize = 64;
const MAX_STEPS: usize = 2_000_000;

/// The type variables of one check, and what is known about them.
pub struct Unifier {
    bindings: Vec<Option<Type>>,
    /// The bindings that the current operation replaced, to restore them if it fails.
    trail: Vec<(u32, Option<Type>)>,
    operation_steps: usize,
    total_steps: usize,
    is_exhausted: bool,
}

impl Unifier {
    pub fn new(nodes: usize) -> Self {
        let total_steps = nodes.saturating_mul(STEPS_PER_NODE).saturating_add(BASE_STEPS).min(MAX_STEPS);
        Self { bindings: Vec::new(), trail: Vec::new(), operation_steps: 0, total_steps, is_exhausted: false }
    }

    /// Returns true if a limit was reached. All results since then are meaningless.
    pub fn is_exhausted(&self) -> bool {
        self.is_exhausted
    }

    pub fn new_variable(&mut self) -> Type {
        self.bindings.push(None);
        Type::Param(self.bindings.len() as u32 - 1)
    }

    /// Converts a type of a signature. `variables` holds the type variables of this use of the signature.
    pub fn instantiate(&mut self, param: &Param, variables: &mut Vec<(&'static str, Type)>) -> Type {
        match param {
            Param::Dyn => Type::Dyn,
            Param::Null => Type::Null,
            Param::Bool => Type::Bool,
            Param::Int => Type::Int,
            Param::Uint => Type::Uint,
            Param::Double => Type::Double,
            Param::String => Type::String,
            Param::Bytes => Type::Bytes,
            Param::Duration => Type::Duration,
            Param::Timestamp => Type::Timestamp,
            Param::List(item) => Type::list(self.instantiate(item, variables)),
            Param::Map(key, value) => Type::map(self.instantiate(key, variables), self.instantiate(value, variables)),
            Param::Optional(value) => Type::optional(self.instantiate(value, variables)),
            Param::Type(of) => Type::type_of(self.instantiate(of, variables)),
            Param::Opaque(name) => Type::Opaque(name),
            Param::Var(name) => {
                if let Some((_, known)) = variables.iter().find(|(known, _)| known == name) {
                    return known.clone();
                }
                let variable = self.new_variable();
                variables.push((name, variable.clone()));
                variable
            }
        }
    }

    /// Returns true if the types of each pair are compatible. Binds type variables only in that case.
    pub fn assign<'t>(&mut self, pairs: impl IntoIterator<Item = (&'t Type, &'t Type)>) -> bool {
        self.trail.clear();
        let is_assignable = pairs.into_iter().all(|(first, second)| self.begin().is_assignable(first, second));
        while !is_assignable && let Some((variable, previous)) = self.trail.pop() {
            if let Some(binding) = self.bindings.get_mut(variable as usize) {
                *binding = previous;
            }
        }
        is_assignable
    }

    /// Returns the type of a list that has items of both types.
    pub fn join(&mut self, first: Type, second: Type) -> Type {
        if !self.assign([(&first, &second)]) {
            return Type::Dyn;
        }
        if self.begin().is_as_general(&first, &second) { first } else { second }
    }

    /// Replaces the bound type variables.
    pub fn resolve(&mut self, of: &Type) -> Type {
        self.begin().substitute(of, false).unwrap_or_else(|| of.clone())
    }

    /// Replaces the bound type variables, and the others with `dyn`.
    pub fn finish(&mut self, of: &Type) -> Type {
        self.begin().substitute(of, true).unwrap_or_else(|| of.clone())
    }

    /// Returns `of`, or the error type if it is too large.
    pub fn bounded(&mut self, of: Type) -> Type {
        self.begin().substitute(&of, false);
        if self.is_exhausted { Type::Error } else { of }
    }

    fn begin(&mut self) -> &mut Self {
        self.operation_steps = OPERATION_STEPS;
        self
    }

    /// Returns false if no step is left.
    fn step(&mut self) -> bool {
        self.is_exhausted |= self.operation_steps == 0 || self.total_steps == 0;
        self.operation_steps = self.operation_steps.saturating_sub(1);
        self.total_steps = self.total_steps.saturating_sub(1);
        !self.is_exhausted
    }

    fn binding(&self, variable: u32) -> Option<Type> {
        self.bindings.get(variable as usize)?.clone()
    }

    fn is_assignable(&mut self, first: &Type, second: &Type) -> bool {
        if !self.step() {
            return true;
        }
        if let Type::Param(variable) = second {
            let was_bound = self.binding(*variable).is_some();
            let is_valid = self.bind(*variable, first);
            if is_valid || was_bound {
                return is_valid;
            }
        }
        match (first, second) {
            (Type::Param(variable), _) => self.bind(*variable, second),
            (Type::Dyn | Type::Error, _) | (_, Type::Dyn | Type::Error) | (Type::Type(_), Type::Type(_)) => true,
            (Type::Null, other) | (other, Type::Null) => matches!(
                other,
                Type::Null | Type::Opaque(_) | Type::Optional(_) | Type::Object(_) | Type::Duration | Type::Timestamp
            ),
            (Type::List(first), Type::List(second)) | (Type::Optional(first), Type::Optional(second)) => {
                self.is_assignable(first, second)
            }
            (Type::Map(first_key, first), Type::Map(second_key, second)) => {
                self.is_assignable(first_key, second_key) && self.is_assignable(first, second)
            }
            _ => first == second,
        }
    }

    /// Binds `variable` to `to`, or widens its binding. Returns false if the two conflict.
    fn bind(&mut self, variable: u32, to: &Type) -> bool {
        if *to == Type::Param(variable) {
            return true;
        }
        let Some(bound) = self.binding(variable) else { return self.set(variable, to) };
        if !self.is_assignable(to, &bound) {
            return false;
        }
        if self.is_as_general(to, &bound) {
            self.set(variable, to);
        }
        true
    }

    /// Returns false, and changes nothing, if the binding would be cyclic.
    fn set(&mut self, variable: u32, to: &Type) -> bool {
        if self.occurs(variable, to) {
            return false;
        }
        if let Some(binding) = self.bindings.get_mut(variable as usize) {
            self.trail.push((variable, binding.replace(to.clone())));
        }
        true
    }

    fn occurs(&mut self, variable: u32, within: &Type) -> bool {
        if !self.step() {
            return true;
        }
        match within {
            Type::Param(other) => {
                *other == variable || self.binding(*other).is_some_and(|bound| self.occurs(variable, &bound))
            }
            Type::List(inner) | Type::Optional(inner) | Type::Type(inner) => self.occurs(variable, inner),
            Type::Map(key, value) => self.occurs(variable, key) || self.occurs(variable, value),
            _ => false,
        }
    }

    /// Returns true if `first` equals `second` or is less specific.
    fn is_as_general(&mut self, first: &Type, second: &Type) -> bool {
        if !self.step() {
            return true;
        }
        match (first, second) {
            (Type::Dyn | Type::Param(_), _) | (Type::Type(_), Type::Type(_)) => true,
            (Type::List(first), Type::List(second)) | (Type::Optional(first), Type::Optional(second)) => {
                self.is_as_general(first, second)
            }
            (Type::Map(first_key, first), Type::Map(second_key, second)) => {
                self.is_as_general(first_key, second_key) && self.is_as_general(first, second)
            }
            _ => first == second,
        }
    }

    /// Returns `None` if nothing changes, so that unchanged types stay shared.
    fn substitute(&mut self, of: &Type, unbound_to_dyn: bool) -> Option<Type> {
        if !self.step() {
            return Some(Type::Error);
        }
        match of {
            Type::Param(variable) => match self.binding(*variable) {
                Some(bound) => Some(self.substitute(&bound, unbound_to_dyn).unwrap_or(bound)),
                None => unbound_to_dyn.then_some(Type::Dyn),
            },
            Type::List(item) => self.substitute(item, unbound_to_dyn).map(Type::list),
            Type::Optional(value) => self.substitute(value, unbound_to_dyn).map(Type::optional),
            Type::Type(of) => self.substitute(of, unbound_to_dyn).map(Type::type_of),
            Type::Map(key, value) => {
                let new_key = self.substitute(key, unbound_to_dyn).map(Arc::new);
                let new_value = self.substitute(value, unbound_to_dyn).map(Arc::new);
                (new_key.is_some() || new_value.is_some()).then(|| {
                    Type::Map(new_key.unwrap_or_else(|| key.clone()), new_value.unwrap_or_else(|| value.clone()))
                })
            }
            _ => None,
        }
    }
}
