//! Edits of `config.toml` that keep the user's other keys and comments.

use std::path::Path;

use toml_edit::{Array, DocumentMut, Item, Table, TableLike, Value};

use crate::failure::Failure;

/// The list settings that have a flag of their own. Other lists are valid as comma-separated text too.
const LISTS: [&str; 3] = ["join", "node_labels", "node_taints"];
/// The path settings whose names do not say so.
const PATHS: [&str; 5] = ["data", "run", "containerd_socket", "cri.socket", "registries.credential_provider_config"];
const PATH_SUFFIXES: [&str; 4] = ["file", "files", "dir", "directory"];
/// Resolved against the data directory, not the working directory.
const DATA_RELATIVE: [&str; 1] = ["store.key_file"];

/// A configuration file that is being edited.
#[derive(Debug, Default)]
pub struct ConfigDocument(DocumentMut);

impl ConfigDocument {
    pub fn parse(text: &str) -> Result<Self, Failure> {
        Ok(Self(text.parse()?))
    }

    pub fn text(&self) -> String {
        self.0.to_string()
    }

    /// Every setting as a dotted key and the text that a flag would give. Tables of single registries are left out.
    pub fn entries(&self) -> Vec<(String, String)> {
        let mut entries = Vec::new();
        collect(self.0.as_table(), "", &mut entries);
        entries
    }

    /// Sets a dotted key to the text of a flag.
    pub fn set(&mut self, key: &str, text: &str) -> Result<(), Failure> {
        let mut sections: Vec<&str> = key.split('.').collect();
        let name = sections.pop().unwrap_or_default();
        if let Some(first) = sections.first().filter(|first| !self.0.contains_key(first)) {
            // A new table goes below the comments at the end: a key that is uncommented there must not land in it.
            let comments = self.0.trailing().as_str().unwrap_or_default().to_owned();
            self.0.set_trailing("");
            let mut table = Table::new();
            table.decor_mut().set_prefix(comments + "\n");
            self.0.insert(first, Item::Table(table));
        }
        let mut table: &mut dyn TableLike = self.0.as_table_mut();
        for section in sections {
            let item = table.entry(section).or_insert(Item::Table(Table::new()));
            table = item.as_table_like_mut().ok_or_else(|| Failure::new(format!("{section} is not a TOML table")))?;
        }
        let mut value = typed(key, text);
        match table.get_mut(name).and_then(Item::as_value_mut) {
            Some(old) => {
                *value.decor_mut() = old.decor().clone();
                *old = value;
            }
            None => drop(table.insert(name, Item::Value(value))),
        }
        Ok(())
    }

    /// Adds everything from a drop-in file, whose values win.
    pub fn merge(&mut self, other: &Self) {
        merge(self.0.as_table_mut(), other.0.as_table());
    }
}

/// The value of a setting with relative paths resolved against `base`, because the unit runs in `/`.
pub fn absolute(key: &str, value: &str, base: &Path) -> String {
    let suffix = key.rsplit(['.', '_']).next().unwrap_or_default();
    if DATA_RELATIVE.contains(&key) || !(PATHS.contains(&key) || PATH_SUFFIXES.contains(&suffix)) {
        return value.to_owned();
    }
    let resolve = |path: &str| match path {
        _ if path.is_empty() || path == "-" || path.starts_with('/') => path.to_owned(),
        _ => base.join(path).components().collect::<std::path::PathBuf>().display().to_string(),
    };
    if suffix == "files" {
        value.split(',').map(str::trim).map(resolve).collect::<Vec<_>>().join(",")
    } else {
        resolve(value)
    }
}

fn typed(key: &str, text: &str) -> Value {
    if LISTS.contains(&key) {
        return Value::Array(text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect::<Array>());
    }
    match (text.parse::<bool>(), text.parse::<i64>()) {
        (Ok(truth), _) => truth.into(),
        (_, Ok(number)) if number.to_string() == text => number.into(),
        _ => text.into(),
    }
}

fn merge(target: &mut dyn TableLike, source: &dyn TableLike) {
    for (name, item) in source.iter() {
        match item.as_table_like() {
            Some(inner) => {
                if let Some(table) = target.entry(name).or_insert(Item::Table(Table::new())).as_table_like_mut() {
                    merge(table, inner);
                }
            }
            None => drop(target.insert(name, item.clone())),
        }
    }
}

fn collect(table: &dyn TableLike, prefix: &str, entries: &mut Vec<(String, String)>) {
    for (name, item) in table.iter() {
        match (item.as_table_like(), item.as_value()) {
            (Some(_), _) if prefix == "registries." => {}
            (Some(inner), _) => collect(inner, &format!("{prefix}{name}."), entries),
            (None, Some(value)) => entries.push((format!("{prefix}{name}"), flag_text(value))),
            (None, None) => {}
        }
    }
}

fn flag_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.value().clone(),
        Value::Array(items) => items.iter().map(flag_text).collect::<Vec<_>>().join(","),
        other => other.clone().decorated("", "").to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edited(text: &str, settings: &[(&str, &str)]) -> String {
        let mut document = ConfigDocument::parse(text).unwrap();
        for (key, value) in settings {
            document.set(key, value).unwrap();
        }
        document.text()
    }

    #[test]
    fn edits_keep_other_keys_and_comments() {
        let before = "# mine\nname = \"a\" # why\nlog = { format = \"json\" }\n\n[agent]\n# small\nmax_pods = 5\n";
        let after =
            edited(before, &[("name", "007"), ("agent.max_pods", "9"), ("join", "a:1,b:1"), ("log.format", "text")]);
        let expect = "# mine\nname = \"007\" # why\nlog = { format = \"text\" }\njoin = [\"a:1\", \"b:1\"]\n\n[agent]\n# small\nmax_pods = 9\n";
        assert_eq!(after, expect);
    }

    #[test]
    fn new_tables_go_below_the_commented_template() {
        let after = edited("# zone = \"\"\n", &[("control.eligible", "false"), ("name", "a")]);
        assert_eq!(after, "name = \"a\"\n# zone = \"\"\n\n[control]\neligible = false\n");
    }

    #[test]
    fn only_path_settings_become_absolute() {
        let resolve = |key, value| absolute(key, value, Path::new("/home/a"));
        assert_eq!(resolve("data", "./d"), "/home/a/d");
        assert_eq!(resolve("backup.directory", "b"), "/home/a/b");
        assert_eq!(resolve("authn.oidc.ca_files", "a.pem,-,/b.pem"), "/home/a/a.pem,-,/b.pem");
        assert_eq!([resolve("run", ""), resolve("name", "d"), resolve("store.key_file", "k")], ["", "d", "k"]);
    }
}
