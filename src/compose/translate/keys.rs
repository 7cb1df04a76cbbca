//! Reads the model and records which keys were used, so that none is dropped without a warning.

use std::cell::RefCell;
use std::collections::BTreeSet;

use serde_json::Value;

use crate::project::{Diagnostic, Project};

pub(super) struct KeyTracker<'a> {
    project: &'a Project,
    /// A path covers everything below it.
    used: RefCell<BTreeSet<Vec<String>>>,
    warnings: RefCell<BTreeSet<Diagnostic>>,
    errors: RefCell<BTreeSet<Diagnostic>>,
}

/// A position in the model. Reading a scalar or reporting a finding marks it as used; navigating does not.
#[derive(Clone)]
pub(super) struct ModelKey<'a> {
    tracker: &'a KeyTracker<'a>,
    path: Vec<String>,
    /// Null if the key is absent. Looking at it marks nothing.
    pub value: &'a Value,
}

impl<'a> KeyTracker<'a> {
    pub fn new(project: &'a Project) -> Self {
        Self { project, used: RefCell::default(), warnings: RefCell::default(), errors: RefCell::default() }
    }

    pub fn root(&'a self) -> ModelKey<'a> {
        ModelKey { tracker: self, path: Vec::new(), value: &self.project.model }
    }

    /// Returns the warnings and the errors, by file and line.
    pub fn finish(&'a self) -> (Vec<Diagnostic>, Vec<Diagnostic>) {
        self.root().report_unused();
        (self.warnings.take().into_iter().collect(), self.errors.take().into_iter().collect())
    }
}

impl<'a> ModelKey<'a> {
    pub fn name(&self) -> &str {
        self.path.last().map_or("", String::as_str)
    }

    pub fn get(&self, name: &str) -> Self {
        self.child(name.to_owned(), self.value.get(name).unwrap_or(&Value::Null))
    }

    /// Follows a path with dots.
    pub fn at(&self, path: &str) -> Self {
        path.split('.').fold(self.clone(), |key, name| key.get(name))
    }

    /// The entries of a mapping or the items of a sequence.
    pub fn children(&self) -> Vec<Self> {
        match self.value {
            Value::Object(entries) => entries.iter().map(|(name, value)| self.child(name.clone(), value)).collect(),
            Value::Array(items) => {
                items.iter().enumerate().map(|(at, item)| self.child(at.to_string(), item)).collect()
            }
            _ => Vec::new(),
        }
    }

    pub fn is_set(&self) -> bool {
        !self.value.is_null()
    }

    pub fn text(&self) -> Option<String> {
        let text = match self.value {
            Value::String(text) => text.clone(),
            Value::Number(_) | Value::Bool(_) => self.value.to_string(),
            _ => return None,
        };
        self.accept();
        Some(text)
    }

    pub fn texts(&self) -> Vec<String> {
        self.children().iter().filter_map(Self::text).collect()
    }

    pub fn is_true(&self) -> bool {
        self.text().is_some_and(|text| text == "true")
    }

    /// Marks the key only if it has one of `values`.
    pub fn accept_if(&self, values: &[&str]) -> bool {
        let is_listed = self.value.as_str().is_some_and(|value| values.contains(&value));
        if is_listed {
            self.accept();
        }
        is_listed
    }

    pub fn number(&self) -> Option<u64> {
        let number = self.text()?.parse().ok();
        if number.is_none() {
            self.warn("ignored: only a number from 0 up is supported");
        }
        number
    }

    /// A duration as Go prints it, rounded up.
    pub fn seconds(&self) -> Option<u64> {
        let text = self.text()?;
        let amounts = text.split(char::is_alphabetic).filter(|part| !part.is_empty());
        let units = text.split(|c: char| !c.is_alphabetic()).filter(|part| !part.is_empty());
        let scale = |unit| match unit {
            "h" => 3600.0,
            "m" => 60.0,
            "s" => 1.0,
            "ms" => 1e-3,
            "ns" => 1e-9,
            _ => 1e-6,
        };
        let parts = amounts.zip(units).map(|(amount, unit)| Some(amount.parse::<f64>().ok()? * scale(unit)));
        parts.sum::<Option<f64>>().map(|seconds| seconds.ceil() as u64)
    }

    /// Marks the key and everything below it.
    pub fn accept(&self) {
        if self.is_set() {
            self.tracker.used.borrow_mut().insert(self.path.clone());
        }
    }

    /// Warns about the key as a whole.
    pub fn warn(&self, message: &str) {
        self.accept();
        self.note(message);
    }

    /// Warns, and still reports unused keys below.
    pub fn note(&self, message: &str) {
        self.tracker.warnings.borrow_mut().insert(self.diagnostic(message));
    }

    pub fn fail(&self, message: &str) {
        self.accept();
        self.tracker.errors.borrow_mut().insert(self.diagnostic(message));
    }

    fn report_unused(&self) {
        // Below a section, as in `services.x-ray`, the prefix of extensions is part of a name.
        let is_extension = self.name().starts_with("x-") && self.path.len() != 2;
        let next_used = self.tracker.used.borrow().range(self.path.clone()..).next().cloned();
        if is_extension || next_used.as_ref() == Some(&self.path) || is_blank(self.value) {
            return;
        }
        let children = self.children();
        let is_partly_used = next_used.is_some_and(|used| used.starts_with(&self.path));
        // These apply by being present, so only their options can be ignored.
        let is_group = match self.path.as_slice() {
            [] | [_] | [_, _] => true,
            [_, _, key] | [_, _, key, _] => key == "networks" || key == "deploy",
            _ => self.name() == "bind",
        };
        if !children.is_empty() && (is_partly_used || is_group) {
            children.iter().for_each(Self::report_unused);
        } else {
            self.note(&format!("ignored: {}", reason_for_ignoring(self.name())));
        }
    }

    fn diagnostic(&self, message: &str) -> Diagnostic {
        let path: Vec<_> = self.path.iter().map(String::as_str).collect();
        self.tracker.project.diagnostic(&path, message)
    }

    fn child(&self, name: String, value: &'a Value) -> Self {
        let mut path = self.path.clone();
        path.push(name);
        Self { tracker: self.tracker, path, value }
    }
}

fn is_blank(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(entries) => entries.values().all(is_blank),
        _ => false,
    }
}

fn reason_for_ignoring(name: &str) -> &'static str {
    match name {
        "ipam" | "ipv4_address" | "ipv6_address" | "mac_address" => "the cluster assigns addresses; use service names",
        "logging" => "the node stores and rotates the logs",
        "ulimits" | "pids_limit" => "the node sets these limits for all containers",
        "stop_signal" => "set STOPSIGNAL in the image",
        "uid" | "gid" => "the file belongs to root and is readable by all users of the container",
        "gpus" | "devices" => "a pod gets devices from a device plugin",
        _ => "it has no counterpart in the generated objects",
    }
}
