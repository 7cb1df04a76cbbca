//! The variables of an evaluation.

use std::cell::{Cell, RefCell};

use crate::authorizer::Authorizer;
use crate::function::EvalResult;
use crate::program::Program;
use crate::value::Value;

/// A named expression that is evaluated when another expression first reads it.
#[derive(Debug)]
pub struct Composited {
    pub name: String,
    /// The compilation error is reported only if the variable is read.
    pub program: Result<Program, String>,
}

#[derive(Default)]
pub struct Activation<'a> {
    bindings: Vec<(&'a str, Value<'a>)>,
    pub(crate) authorizer: Option<&'a dyn Authorizer>,
    pub(crate) composited: &'a [Composited],
    /// By position in `composited`.
    pub(crate) results: RefCell<Vec<Option<EvalResult<'a>>>>,
    /// Bytes that the evaluations behind `results` have allocated.
    pub(crate) retained: Cell<u64>,
}

impl<'a> Activation<'a> {
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a variable, or replaces its value.
    pub fn bind(&mut self, name: &'a str, value: Value<'a>) {
        match self.bindings.iter_mut().find(|(bound, _)| *bound == name) {
            Some((_, existing)) => *existing = value,
            None => self.bindings.push((name, value)),
        }
    }

    pub fn set_authorizer(&mut self, authorizer: &'a dyn Authorizer) {
        self.authorizer = Some(authorizer);
    }

    /// Sets the fields of the variable that the environment declares as composited, and discards earlier results.
    pub fn set_composited(&mut self, name: &'a str, variables: &'a [Composited]) {
        self.bindings.retain(|(bound, _)| *bound != name);
        self.composited = variables;
        self.retained.set(0);
        let results = self.results.get_mut();
        results.clear();
        results.resize(variables.len(), None);
    }

    #[inline]
    pub(crate) fn lookup(&self, name: &str) -> Option<&Value<'a>> {
        self.bindings.iter().find(|(bound, _)| *bound == name).map(|(_, value)| value)
    }
}
