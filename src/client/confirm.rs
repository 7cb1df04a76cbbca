//! Asks the user before a command destroys something. A script is not asked, and needs `--yes` to destroy volumes.

use std::io::{BufRead as _, IsTerminal as _, Read as _};

use clap::Args;

use crate::failure::Failure;

/// Maximum length of an answer in bytes.
const ANSWER_LIMIT: u64 = 256;

/// The `--yes` flag of a destructive command.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct Confirmation {
    /// Do not ask for confirmation; without a terminal, needed only to delete local volumes
    #[arg(short, long)]
    pub yes: bool,
}

impl Confirmation {
    /// Whether [`Self::ask`] would prompt. Use it to skip work that only the prompt needs.
    pub fn is_needed(self) -> bool {
        !self.yes && std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
    }

    /// Refuses to destroy `volumes` if there is neither a terminal nor `--yes`, as in `ssh HOST shoal ...`.
    ///
    /// # Errors
    /// In that case.
    pub fn require_for(self, volumes: impl FnOnce() -> Vec<String>) -> Result<(), Failure> {
        let volumes = if self.yes || self.is_needed() { Vec::new() } else { volumes() };
        if volumes.is_empty() {
            return Ok(());
        }
        Err(Failure::new(format!(
            "nothing was changed, because there is no terminal to confirm the deletion of:\n  {}\nPass --yes to delete them",
            volumes.join("\n  ")
        )))
    }

    /// On a terminal, prints `heading` and one line for each of `effects`, then asks whether to continue.
    ///
    /// # Errors
    /// If the user answers anything but yes.
    pub fn ask(self, heading: &str, effects: &[String]) -> Result<(), Failure> {
        if !self.is_needed() {
            return Ok(());
        }
        eprintln!("{heading}");
        for effect in effects {
            eprintln!("  - {effect}");
        }
        eprint!("Continue? [y/N] ");
        let mut answer = String::new();
        std::io::stdin().lock().take(ANSWER_LIMIT).read_line(&mut answer)?;
        if is_yes(&answer) { Ok(()) } else { Err(Failure::new("canceled; nothing was changed")) }
    }
}

fn is_yes(answer: &str) -> bool {
    matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
}

#[cfg(test)]
mod tests {
    use super::is_yes;

    #[test]
    fn only_an_explicit_yes_confirms() {
        assert!(["y\n", "Y\r\n", " yes \n"].into_iter().all(is_yes));
        assert!(!["", "\n", "n\n", "yep\n", "no yes\n"].into_iter().any(is_yes));
    }
}
