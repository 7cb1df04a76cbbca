//! The commands that name the unoptimized binary of `make up`.

use std::process::{Command, Output};

use super::node::SHOAL;

const NOTICE: &str = "this is a quick build";

#[test]
fn quick_build_is_named_and_changes_no_exit_code() {
    let run = |arguments: &str, is_quick: bool| -> (Output, String) {
        let directory = tempfile::tempdir().unwrap();
        let mut command = Command::new(SHOAL);
        command.current_dir(directory.path()).args(arguments.split(' '));
        let output = command.envs(is_quick.then_some(("SHOAL_TEST_QUICK_BUILD", "1"))).output().unwrap();
        let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned();
        (output, text)
    };
    for arguments in ["version", "doctor --data data", "install --units units -- --data data"] {
        let (optimized, optimized_text) = run(arguments, false);
        let (quick, quick_text) = run(arguments, true);
        assert!(quick_text.contains(NOTICE), "{arguments}: {quick_text}");
        assert!(!optimized_text.contains(NOTICE), "{arguments}: {optimized_text}");
        assert_eq!(quick.status, optimized.status, "{arguments}");
    }
    assert_eq!(run("version", true).1.lines().next(), run("version", false).1.lines().next());
    assert_eq!(run("--version", true).1, run("--version", false).1);
    assert!(run("version -o json", true).1.contains(r#""quickBuild": true"#));
}
