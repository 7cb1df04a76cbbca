//! The output of `shoal import`. Text abbreviates long lists; `-o json` prints one complete document at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Write as _};
use std::process::ExitCode;

use serde::Serialize;
use serde_json::{Value, json};

use crate::arguments::import::ImportFlags;
use crate::failure::{FAILED, Failure};
use crate::sandbox::shell_word;
use shoal_import::objects::key_text;
use shoal_import::report::{ImportEntry, ImportReport};
use shoal_import::stop::StopPlan;
use shoal_kube::json::set;
use shoal_model::{CollectTree as _, ObjectKey};

/// More objects than this with one message are counted by resource, unless the user must act on them.
const MAX_NAMED: usize = 8;
/// The same limit for stopped workloads and copied volumes.
const MAX_LISTED: usize = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ImportResult {
    /// A dry run that needs no decision.
    Planned,
    /// A decision is needed. Nothing was changed.
    Blocked,
    Imported,
    /// The workloads have moved, but some objects are missing.
    Incomplete,
}

/// The end of a run.
pub struct ImportOutcome {
    pub result: ImportResult,
    pub report: ImportReport,
    /// The objects that are stopped or suspended on the source.
    pub stopped: Vec<String>,
    /// The PersistentVolumeClaims whose data is copied.
    pub volumes: Vec<String>,
    /// The planned objects that were not written, each with the reason.
    pub not_imported: Vec<String>,
    /// The time from the first stop on the source until Shoal's controllers resumed.
    pub pause_seconds: Option<f64>,
}

impl ImportOutcome {
    /// Prints the summary, with the findings that `shown` lacked. Returns the exit code.
    pub fn print(&self, flags: &ImportFlags, shown: &ImportReport) -> Result<ExitCode, Failure> {
        if flags.output.is_some() {
            let mut document = serde_json::to_value(&self.report)?;
            set(&mut document, "result", json!(self.result));
            set(&mut document, "stopped", json!(self.stopped));
            set(&mut document, "volumes", json!(self.volumes));
            set(&mut document, "notImported", json!(self.not_imported));
            set(&mut document, "pauseSeconds", json!(self.pause_seconds));
            set(&mut document, "reverseCommand", reverse_command(flags));
            print_json(flags, document)?;
        } else {
            self.print_text(shown);
        }
        let is_success = matches!(self.result, ImportResult::Planned | ImportResult::Imported);
        Ok(if is_success { ExitCode::SUCCESS } else { ExitCode::from(FAILED) })
    }

    fn print_text(&self, shown: &ImportReport) {
        let known: BTreeSet<_> = shown.warnings.iter().map(|entry| (&entry.key, &entry.message)).collect_tree();
        let mut warnings = self.report.warnings.clone();
        warnings.retain(|entry| !known.contains(&(&entry.key, &entry.message)));
        print_section("New warnings", &entry_lines(&warnings, usize::MAX));
        print_section("Not imported", &self.not_imported);
        let objects = self.report.imported.values().sum::<usize>().saturating_sub(self.not_imported.len());
        let totals = format!("{} and the data of {}", count(objects, "object"), count(self.volumes.len(), "volume"));
        let summary = match self.result {
            ImportResult::Planned => format!("dry run: would import {totals}; nothing was changed"),
            ImportResult::Blocked => {
                format!("the import needs {}; nothing was changed", count(self.report.decisions.len(), "decision"))
            }
            ImportResult::Imported => format!("imported {totals}; `shoal status` shows the health of the workloads"),
            ImportResult::Incomplete => {
                format!("imported {totals}; fix the causes above, and run the command again for the rest")
            }
        };
        println!("{summary}");
    }
}

/// Prints the plan as text. The sections that need the user's attention come last.
pub fn plan(flags: &ImportFlags, report: &ImportReport, stop: &StopPlan, claims: &BTreeSet<ObjectKey>) {
    if flags.output.is_some() {
        return;
    }
    for (title, counts) in [("To import", &report.imported), ("Already imported", &report.already_imported)] {
        let lines: Vec<_> = counts.iter().map(|(resource, number)| format!("{number:>5} {resource}")).collect();
        print_section(title, &lines);
    }
    print_section("Translated", &entry_lines(&report.translated, MAX_NAMED));
    print_section("Left out", &entry_lines(&report.left_out, MAX_NAMED));
    print_section("Volume data to copy", &key_lines(&claims.iter().collect::<Vec<_>>(), MAX_LISTED));
    let stopped: Vec<_> = stop.steps.iter().map(|step| &step.key).collect();
    print_section("To stop or suspend on the source", &key_lines(&stopped, MAX_LISTED));
    print_section("Notes", &report.notes);
    print_section("Warnings", &entry_lines(&report.warnings, usize::MAX));
    print_section("Needs a decision", &entry_lines(&report.decisions, usize::MAX));
}

/// Prints the reverse command. This precedes the first write, so the user has it even if the process is killed.
pub fn reverse_hint(flags: &ImportFlags) {
    let hint = format!("To start the source's workloads again:\n  {}\n", reverse_command(flags));
    if flags.output.is_some() {
        eprintln!("{hint}");
    } else {
        println!("{hint}");
    }
}

/// The command that restarts the source, for a shell in any directory.
pub fn reverse_command(flags: &ImportFlags) -> String {
    let path = std::path::absolute(&flags.from).unwrap_or_else(|_| flags.from.clone());
    let mut command = format!("shoal import --from {}", shell_word(&path.to_string_lossy()));
    for (flag, value) in [("--from-context", &flags.from_context), ("--namespace", &flags.client.namespace)] {
        if let Some(value) = value {
            command.push_str(&format!(" {flag}={}", shell_word(value)));
        }
    }
    command + " --reverse"
}

/// Prints the result of `--reverse`.
pub fn reversal(flags: &ImportFlags, resumed: &[ObjectKey]) -> Result<(), Failure> {
    let resumed: Vec<_> = resumed.iter().map(key_text).collect();
    if flags.output.is_some() {
        print_json(flags, json!({ "resumed": resumed }))?;
    } else if resumed.is_empty() {
        println!("the source has no object that an import has stopped");
    } else {
        print_section(if flags.dry_run { "Would resume on the source" } else { "Resumed on the source" }, &resumed);
    }
    if !resumed.is_empty() {
        eprintln!("warning: the copies in Shoal run until you stop them, and data written there is not copied back");
    }
    Ok(())
}

pub fn stopped_objects(stop: &StopPlan) -> Vec<String> {
    stop.steps.iter().map(|step| key_text(&step.key)).collect()
}

fn print_json(flags: &ImportFlags, mut document: Value) -> Result<(), Failure> {
    set(&mut document, "dryRun", flags.dry_run);
    set(&mut document, "namespace", json!(flags.client.namespace));
    let text = serde_json::to_string_pretty(&document)? + "\n";
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::from(error).context("failed to print the report"))
        }
        _ => Ok(()),
    }
}

fn print_section(title: &str, lines: &[String]) {
    if !lines.is_empty() {
        println!("{title}:\n  {}\n", lines.join("\n").replace('\n', "\n  "));
    }
}

/// Groups the entries by message, in the order of their first appearance.
fn entry_lines(entries: &[ImportEntry], limit: usize) -> Vec<String> {
    let mut groups: BTreeMap<&str, Vec<&ObjectKey>> = BTreeMap::new();
    for entry in entries {
        groups.entry(&entry.message).or_default().push(&entry.key);
    }
    let mut lines = Vec::new();
    for ImportEntry { message, .. } in entries {
        match groups.remove(message.as_str()).as_deref() {
            None => {}
            Some([key]) => lines.push(format!("{}: {message}", key_text(key))),
            Some(keys) => {
                lines.push(format!("{} objects: {message}", keys.len()));
                lines.extend(key_lines(keys, limit).iter().map(|line| format!("  {line}")));
            }
        }
    }
    lines
}

/// Names up to `limit` objects. If there are more, it counts them by resource.
fn key_lines(keys: &[&ObjectKey], limit: usize) -> Vec<String> {
    if keys.len() <= limit {
        return keys.iter().copied().map(key_text).collect();
    }
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for key in keys {
        *counts.entry(key.group_plural().1).or_default() += 1;
    }
    let counts: Vec<_> = counts.iter().map(|(resource, number)| format!("{number} {resource}")).collect();
    vec![format!("{} (-o json lists them)", counts.join(", "))]
}

fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::{ImportReport, entry_lines};
    use shoal_import::objects::object_key;

    #[test]
    fn import_report_counts_the_objects_that_share_a_message() {
        let mut report = ImportReport::default();
        report.left_out(&object_key("pods", "shop", "a"), "recreated");
        report.left_out(&object_key("nodes", "", "old"), "a node");
        report.left_out(&object_key("pods", "shop", "b"), "recreated");
        for (limit, listed) in [(2, "  pods/shop/a\n  pods/shop/b"), (1, "  2 pods (-o json lists them)")] {
            let expected = format!("2 objects: recreated\n{listed}\nnodes/old: a node");
            assert_eq!(entry_lines(&report.left_out, limit).join("\n"), expected);
        }
    }
}
