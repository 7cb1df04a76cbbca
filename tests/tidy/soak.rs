//! Tests `scripts/soak` and `scripts/soak-tests`, and checks that the table of passes and the manual match the steps.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::{none, root};

const PASSES: &str = "tests/soak-passes.tsv";
const PASSING: &str = r"printf 'check\t1\t0\t\n' >&3";

/// The names of all soak steps.
pub fn steps() -> Vec<String> {
    let entries = fs::read_dir(root().join("scripts/soak.d")).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// A git repository with the real `scripts/soak`, and steps that log their names to `target/ran`.
struct Repository(TempDir);

impl Repository {
    fn new(steps: &[(&str, &str)]) -> Self {
        let repository = Self(tempfile::tempdir().unwrap());
        repository.write("scripts/soak", &fs::read_to_string(root().join("scripts/soak")).unwrap());
        repository.write(PASSES, "step\tcommit\tbuild\tseconds\tdate\n");
        repository.write(".gitignore", "/target\n");
        for (name, body) in steps {
            repository
                .write(&format!("scripts/soak.d/{name}"), &format!("#!/bin/bash\necho {name} >>target/ran\n{body}\n"));
        }
        repository.succeed("git init --quiet");
        repository.commit();
        repository
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn run(&self, command: &str) -> (i32, String) {
        shell(self.0.path(), command)
    }

    fn succeed(&self, command: &str) -> String {
        let (code, output) = self.run(command);
        assert_eq!(code, 0, "{command}: {output}");
        output
    }

    /// Commits a change, and returns the commit as the table has it.
    fn commit(&self) -> String {
        self.succeed("echo >>file; git add .; git -c user.name=test -c user.email=test@example.com commit -qm change");
        self.succeed("git rev-parse --short=8 HEAD").trim().to_owned()
    }

    /// The step, commit and build of each recorded pass.
    fn passes(&self) -> Vec<String> {
        self.succeed(&format!("tail -n +2 {PASSES} | cut -f1-3 | tr '\\t' ' '")).lines().map(str::to_owned).collect()
    }

    /// The steps that ran since the last call.
    fn take_ran(&self) -> String {
        self.succeed("touch target/ran; xargs <target/ran; rm target/ran").trim().to_owned()
    }
}

fn shell(directory: &Path, command: &str) -> (i32, String) {
    let mut shell = Command::new("bash");
    shell.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).current_dir(directory);
    let output = shell.args(["-c", &format!("exec 2>&1; {command}")]).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn soak_records_only_the_steps_that_pass() {
    let failing_row = r"printf 'first\t1\t0\t\nsecond\t1\t0\tbroken\n' >&3";
    let crashing = format!("{PASSING}; exit 3");
    let repository = Repository::new(&[("good", PASSING), ("bad", failing_row), ("crash", &crashing), ("mute", "")]);
    let commit = repository.commit();
    let (code, output) = repository.run("scripts/soak");
    assert_eq!(code, 1, "{output}");
    for failure in ["broken", "exit code 3", "it reported no result"] {
        assert!(output.contains(failure), "{failure}: {output}");
    }
    assert_eq!(repository.passes(), [format!("good {commit} -")]);

    let commit = repository.commit();
    repository.succeed("scripts/soak good");
    assert_eq!(repository.passes(), [format!("good {commit} -")]);
}

#[test]
fn soak_records_no_partial_run_and_no_uncommitted_tree() {
    let step = format!("# Partial with: OTHER FOCUS\necho \"focus=$FOCUS\"; {PASSING}");
    let repository = Repository::new(&[("conformance", &step), ("dns", PASSING)]);
    let output = repository.succeed("scripts/soak conformance dns");
    assert!(output.contains("focus=dns") && output.contains("not recorded: FOCUS"), "{output}");
    assert_eq!(repository.take_ran(), "conformance");
    let output = repository.succeed("touch new; scripts/soak dns");
    assert!(output.contains("not recorded: the tree has uncommitted changes"), "{output}");
    assert_eq!(repository.passes(), [""; 0]);
}

#[test]
fn soak_runs_a_step_that_follows_conformance_in_a_list() {
    let repository = Repository::new(&[("peer", PASSING), ("conformance", PASSING), ("churn", PASSING)]);
    repository.succeed("scripts/soak peer conformance churn");
    assert_eq!(repository.take_ran(), "peer conformance churn");
}

#[test]
fn soak_selects_groups_and_rejects_unknown_steps() {
    let repository = Repository::new(&[("vm-a", PASSING), ("vm-b", PASSING), ("vmware", PASSING)]);
    repository.succeed("scripts/soak vm");
    assert_eq!(repository.take_ran(), "vm-a vm-b");
    for arguments in ["vm-a nothing", "--oldest", "--oldest soon", "--newest 5", "--since", "--since nothing"] {
        assert_eq!(repository.run(&format!("scripts/soak {arguments}")).0, 2, "{arguments}");
    }
    assert_eq!(repository.take_ran(), "");
}

#[test]
fn soak_oldest_runs_the_stalest_steps_that_fit() {
    let names = ["current", "long", "newer", "older", "untried"];
    let repository = Repository::new(&names.map(|name| (name, PASSING)));
    let [older, newer, current] = [(); 3].map(|()| repository.commit());
    let rows = [("current", &current, 1), ("long", &older, 3600), ("newer", &newer, 1), ("older", &older, 1)];
    let rows = rows.map(|(step, commit, seconds)| format!("{step}\t{commit}\t-\t{seconds}\t2026-01-01\n"));
    repository.write(PASSES, &format!("header\n{}", rows.concat()));
    repository.succeed("scripts/soak --oldest 59");
    assert_eq!(repository.take_ran(), "untried older newer");
    repository.succeed("scripts/soak --oldest 60");
    assert_eq!(repository.take_ran(), "long");
    assert!(repository.succeed("scripts/soak --oldest 60").contains("No stale step"));
}

#[test]
fn soak_since_runs_only_the_steps_without_a_recent_row() {
    let repository = Repository::new(&["at", "before", "hopeless", "later", "untried"].map(|name| (name, PASSING)));
    let [before, at, later] = [(); 3].map(|()| repository.commit());
    let rows = [("at", &at, "-"), ("before", &before, "-"), ("hopeless", &at, "failed"), ("later", &later, "-")];
    let rows = rows.map(|(step, commit, build)| format!("{step}\t{commit}\t{build}\t1\t2026-01-01\n"));
    repository.write(PASSES, &format!("header\n{}", rows.concat()));
    for (selection, expected) in [("at untried", "untried"), ("", "before"), ("", "")] {
        let output = repository.succeed(&format!("scripts/soak --since {at} {selection}"));
        assert_eq!(repository.take_ran(), expected);
        assert_eq!(output.contains("hopeless is recorded as failed"), selection.is_empty(), "{output}");
    }
}

#[test]
fn soak_since_starts_no_run_that_would_not_count() {
    let repository = Repository::new(&[("a", &format!(": \"${{SHOAL:?}}\"; {PASSING}"))]);
    let old = repository.commit();
    repository.commit();
    repository.write("target/shoal", &format!("#!/bin/sh\necho 'shoal 1.0.0 (commit {old})'\n"));
    for (preparation, reason) in [("true", "which lacks"), ("touch new", "uncommitted changes")] {
        let (code, output) = repository.run(&format!("{preparation}; SHOAL=target/shoal scripts/soak --since HEAD"));
        assert!(code == 1 && output.contains(reason), "{output}");
    }
    assert_eq!(repository.take_ran(), "");
}

#[test]
fn soak_steps_share_one_binary_and_record_its_commit() {
    let step = format!("echo \"binary=${{SHOAL:?}}\"; rm -f target/release/shoal; test -x \"$SHOAL\" && {PASSING}");
    let repository = Repository::new(&[("a", &step), ("b", &step)]);
    repository.write("scripts/web", "#!/bin/sh\n");
    let built_from = repository.commit();
    repository.commit();
    repository.write("target/shoal", &format!("#!/bin/sh\necho 'shoal 1.0.0 (commit {built_from})'\n"));
    repository
        .write("target/cargo", "#!/bin/sh\necho build >>target/ran; install -D target/shoal target/release/shoal\n");
    repository.succeed("CARGO=target/cargo scripts/soak");
    assert_eq!(repository.take_ran(), "build a b");
    assert_eq!(repository.passes(), ["a", "b"].map(|step| format!("{step} {built_from} release")));
}

#[test]
fn soak_tests_rejects_a_filter_that_matches_nothing() {
    let run = |filters: &str| {
        shell(&root(), &format!("scripts/soak-tests {} {filters}", std::env::current_exe().unwrap().display()))
    };
    let (code, output) = run("soak_passes_name_steps");
    assert!(code == 0 && output.contains("1 of 1 tests passed"), "{output}");
    for filters in ["soak_passes_name_steps no_such_test", "--ignored soak_passes_name_steps"] {
        let (code, output) = run(filters);
        assert!(code == 2 && output.starts_with("no test matches"), "{filters}: {output}");
    }
}

#[test]
fn soak_tests_names_each_failed_test() {
    let binary = std::env::current_exe().unwrap();
    for jobs in [1, 2] {
        let command = format!("TEST_JOBS={jobs} TEST_RUNNER=false scripts/soak-tests {} soak_tests_", binary.display());
        let (code, output) = shell(&root(), &command);
        assert!(code == 1 && output.contains("0 of 2 tests passed"), "{output}");
        assert_eq!(output.matches("FAILED soak::soak_tests_").count(), 2, "{output}");
    }
}

#[test]
fn soak_passes_name_steps() {
    let steps = steps();
    let passes = fs::read_to_string(root().join(PASSES)).unwrap();
    let is_valid = |row: &str| match row.split('\t').collect::<Vec<_>>()[..] {
        [step, _, _, seconds, _] => steps.iter().any(|known| known == step) && seconds.parse::<u32>().is_ok(),
        _ => false,
    };
    none(&passes.lines().skip(1).filter(|row| !is_valid(row)).map(str::to_owned).collect::<Vec<_>>());
}

#[test]
fn soak_fuzz_targets_have_a_dictionary() {
    let script = fs::read_to_string(root().join("fuzz/dictionary")).unwrap();
    let patterns = script.lines().filter_map(|line| line.trim().split_once(')'));
    let listed: Vec<_> = patterns.flat_map(|(pattern, _)| pattern.split(" | ")).collect();
    let (_, targets) = shell(&root(), "basename -s .rs fuzz/src/bin/*.rs");
    none(&targets.lines().filter(|target| !listed.contains(target)).map(str::to_owned).collect::<Vec<_>>());
}

#[test]
fn soak_steps_are_in_the_manual() {
    let manual = fs::read_to_string(root().join("docs/internals/testing.md")).unwrap();
    let first_cells: String = manual.lines().filter_map(|line| line.strip_prefix("| ")?.split('|').next()).collect();
    none(&steps().into_iter().filter(|step| !first_cells.contains(&format!("`{step}`"))).collect::<Vec<_>>());
}
