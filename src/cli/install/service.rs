//! Enables and starts the installed unit, and waits for its node.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::time::Duration;

use tokio::time::Instant;

use super::layout::UNIT;
use super::unit::{property, systemctl};
use crate::failure::Failure;
use shoal_actors::settings::NodeSettings;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// After this many starts of the node process, waiting longer is unlikely to help.
const MAX_STARTS: usize = 4;

/// Enables the unit. `has_moved` replaces the links to a unit file that was removed.
pub fn enable(has_moved: bool) -> Result<(), Failure> {
    // Fails in a chroot or an image build, where enabling still works.
    let _ = systemctl(&["daemon-reload"]);
    systemctl(&[if has_moved { "reenable" } else { "enable" }, UNIT]).map_err(|error| {
        Failure::new(format!(
            "{error}. The files are installed; on a host without systemd, run `shoal up` from your init system"
        ))
    })?;
    println!("enabled {UNIT}");
    Ok(())
}

/// Starts or restarts the unit, and waits until the new node process reports that its node is Ready.
pub fn restart(node: &NodeSettings, timeout: Duration) -> Result<(), Failure> {
    let invocation = || property(UNIT, "InvocationID").unwrap_or_default();
    let previous = invocation();
    // The unit has no start timeout, so a blocking call might never return.
    systemctl(&["restart", "--no-block", UNIT]).map_err(Failure::new)?;
    eprintln!("starting {UNIT}; waiting up to {}s for node {} to become Ready", timeout.as_secs(), node.name);
    let started = Instant::now();
    let mut starts = BTreeSet::new();
    while started.elapsed() < timeout && starts.len() < MAX_STARTS {
        let current = invocation();
        if !current.is_empty() && current != previous {
            starts.insert(current);
            // The unit has `Type=notify`: it is active once the node is Ready.
            if property(UNIT, "ActiveState").as_deref() == Some("active") {
                println!("node {} is Ready; see `sudo shoal status`", node.name);
                return Ok(());
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let problem = if starts.len() >= MAX_STARTS {
        "the node process exits repeatedly".to_owned()
    } else {
        format!("node {} is not Ready after {}s", node.name, timeout.as_secs())
    };
    Err(Failure::new(format!(
        "{problem}. {UNIT} is installed and keeps trying; see `journalctl -u {UNIT}` and `sudo shoal doctor`{}",
        journal_tail()
    )))
}

fn journal_tail() -> String {
    let arguments = ["--unit", UNIT, "--lines", "12", "--output", "cat", "--no-pager", "--quiet"];
    let output = Command::new("journalctl").args(arguments).stdin(Stdio::null()).output();
    let text = output.map_or_default(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    text.lines().map(|line| format!("\n  {line}")).collect()
}
