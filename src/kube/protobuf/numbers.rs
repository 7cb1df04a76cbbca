//! What the numbers of a message's fields are called in JSON, from a table of our own, `numbers.txt`.

use std::collections::{BTreeMap, HashMap};
use std::sync::OnceLock;

use shoal_model::CollectTree as _;

const TABLE: &str = include_str!("numbers.txt");

/// What a number stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum NumberedField {
    /// A field.
    Field {
        /// Its name in JSON.
        name: &'static str,
        /// Whether a zero means something; elsewhere senders write zeros for what is unset.
        keeps_zero: bool,
    },
    /// A message whose fields JSON has in the outer object.
    Inline(String),
}

type Slots = BTreeMap<u64, NumberedField>;

/// The slot of a message's number; `None` for numbers that are not known here.
pub(super) fn slot(message: &str, number: u64) -> Option<&'static NumberedField> {
    slots(message)?.get(&number)
}

/// All slots of a message, by number; `None` for messages that are not known here.
pub(super) fn slots(message: &str) -> Option<&'static Slots> {
    static SLOTS: OnceLock<HashMap<String, Slots>> = OnceLock::new();
    SLOTS.get_or_init(compile).get(message)
}

fn compile() -> HashMap<String, Slots> {
    let lines = TABLE.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_once(' ')).map(|(name, fields)| (full(name), read(fields))).collect()
}

fn read(fields: &'static str) -> Slots {
    let one = |field: &'static str| {
        let (number, name) = field.split_once(':')?;
        let slot = match (name.strip_prefix('+'), name.strip_suffix('!')) {
            (Some(inner), _) => NumberedField::Inline(full(inner)),
            (None, Some(name)) => NumberedField::Field { name, keeps_zero: true },
            (None, None) => NumberedField::Field { name, keeps_zero: false },
        };
        Some((number.parse().ok()?, slot))
    };
    fields.split(' ').filter_map(one).collect_tree()
}

fn full(name: &str) -> String {
    let home = match name.split('.').next() {
        Some("meta") => "io.k8s.apimachinery.pkg.apis",
        Some("apiextensions") => "io.k8s.apiextensions-apiserver.pkg.apis",
        Some("apiregistration") => "io.k8s.kube-aggregator.pkg.apis",
        _ => "io.k8s.api",
    };
    format!("{home}.{name}")
}
