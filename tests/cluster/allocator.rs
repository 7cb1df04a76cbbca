//! The allocator uses no huge pages, which would add megabytes to the shim of each container.

use std::fs;
use std::io::Read;
use std::process::{Command, Stdio};

use super::node::SHOAL;

const HUGE_PAGE_KIB: u64 = 2048;

fn values<'a>(text: &'a str, field: &str) -> Vec<&'a str> {
    text.lines().filter_map(|line| line.strip_prefix(field)).map(str::trim).collect()
}

#[test]
fn huge_pages_are_off_for_the_allocator_but_not_for_child_processes() {
    // The script is larger than the pipe, so the process waits.
    let mut child = Command::new(SHOAL).args(["completion", "bash"]).stdout(Stdio::piped()).spawn().unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    let [mappings, status] =
        ["smaps", "status"].map(|file| fs::read_to_string(format!("/proc/{}/{file}", child.id())).unwrap());
    child.kill().unwrap();
    child.wait().unwrap();

    let large_and_writable: Vec<&str> = std::iter::zip(values(&mappings, "Size:"), values(&mappings, "VmFlags:"))
        .filter(|(size, _)| size.trim_end_matches(" kB").parse::<u64>().unwrap() >= HUGE_PAGE_KIB)
        .filter_map(|(_, flags)| flags.contains("wr").then_some(flags))
        .collect();
    assert!(!large_and_writable.is_empty(), "{mappings}");
    assert!(large_and_writable.iter().all(|flags| flags.contains("nh")), "{large_and_writable:?}");
    let own_status = fs::read_to_string("/proc/self/status").unwrap();
    assert_eq!(values(&status, "THP_enabled:"), values(&own_status, "THP_enabled:"));
}
