//! The text of the systemd unit: rendering it from the packaged template, and reading the flags of an installed unit.

use std::path::Path;

use super::layout::InstallLayout;

const TEMPLATE: &str = include_str!("../../../packaging/shoal.service");
const BOOT_TEMPLATE: &str = include_str!("../../../packaging/shoal-boot.service");
/// Every release has written this line.
const DESCRIPTION: &str = "Description=Shoal, a container orchestrator";
const EXEC_START: &str = "ExecStart=";
const ENVIRONMENT_FILE: &str = "EnvironmentFile=";

/// The unit that runs `binary` with the configuration of `layout`.
pub fn render(binary: &Path, layout: &InstallLayout) -> String {
    fill(TEMPLATE, format!("{} up", quote(&binary.display().to_string())), layout)
}

/// The unit that precedes the host's network.
pub fn render_boot(binary: &Path, layout: &InstallLayout) -> String {
    fill(BOOT_TEMPLATE, format!("-{} block-ranges", quote(&binary.display().to_string())), layout)
}

fn fill(template: &str, mut command: String, layout: &InstallLayout) -> String {
    // systemd expands variables in the arguments only.
    if layout.staging.is_some() {
        command += &format!(" --config {}", quote(&layout.config().display().to_string()).replace('$', "$$"));
    }
    let environment = layout.environment().display().to_string().replace('%', "%%");
    let lines = template.lines().map(|line| match line {
        _ if line.starts_with(EXEC_START) => format!("{EXEC_START}{command}\n"),
        _ if line.starts_with(ENVIRONMENT_FILE) => format!("{ENVIRONMENT_FILE}-{environment}\n"),
        _ => format!("{line}\n"),
    });
    lines.collect()
}

/// Whether `shoal install` wrote this unit.
pub fn is_own(unit: &str) -> bool {
    unit.lines().any(|line| line == DESCRIPTION)
}

/// Whether an administrator has added variables to the unit itself.
pub fn sets_variables(unit: &str) -> bool {
    unit.lines().any(|line| line.trim_start().starts_with("Environment="))
}

/// The flags after `up` in the unit's command line. Release 0.1.0 kept all flags there.
pub fn up_flags(unit: &str) -> Vec<String> {
    let unit = unit.replace("\\\n", " ");
    let command = unit.lines().rev().find_map(|line| line.strip_prefix(EXEC_START)).unwrap_or_default();
    split(command).into_iter().skip(1).skip_while(|word| word != "up").skip(1).collect()
}

/// The `NAME=VALUE` lines of an `EnvironmentFile`.
pub fn variables(text: &str) -> Vec<(String, String)> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    let pairs = lines.filter_map(|line| line.split_once('='));
    pairs.map(|(name, value)| (name.trim().to_owned(), value.trim().trim_matches(['"', '\'']).to_owned())).collect()
}

/// Quotes a word for a systemd command line.
fn quote(word: &str) -> String {
    let escaped = word.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%").replace('\n', "\\n");
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=,@".contains(c);
    if word.chars().all(is_plain) { escaped } else { format!("\"{escaped}\"") }
}

/// Splits a systemd command line into words.
fn split(command: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut open_quote = None;
    let mut characters = command.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => word.get_or_insert_default().extend(characters.next()),
            _ if open_quote == Some(character) => open_quote = None,
            '"' | '\'' if open_quote.is_none() => {
                open_quote = Some(character);
                word.get_or_insert_default();
            }
            _ if character.is_whitespace() && open_quote.is_none() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    words.iter().map(|word| word.replace("%%", "%").replace("$$", "$")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_on_the_host_equals_the_packaged_unit() {
        let layout =
            InstallLayout { staging: None, unit: "".into(), config_directory: "/etc/shoal".into(), binary: "".into() };
        assert_eq!(render(Path::new("/usr/bin/shoal"), &layout), TEMPLATE);
        assert_eq!(render_boot(Path::new("/usr/bin/shoal"), &layout), BOOT_TEMPLATE);
        assert!(is_own(TEMPLATE) && !sets_variables(TEMPLATE));
        assert!(TEMPLATE.contains("\nKillMode=process\n") && TEMPLATE.contains("\nDelegate=yes\n"));
    }

    #[test]
    fn staged_unit_quotes_its_paths() {
        let layout = InstallLayout::new(Some(Path::new("/no such/50% $a")), "install").unwrap();
        let unit = render(&layout.binary, &layout);
        assert!(unit.contains("\nExecStart=\"/no such/50%% $a/usr/local/bin/shoal\" up --config "), "{unit}");
        assert_eq!(up_flags(&unit), ["--config", "/no such/50% $a/etc/shoal/config.toml"]);
    }

    #[test]
    fn flags_of_an_older_unit_are_read_back() {
        let unit = "[Service]\nExecStart=/opt/up up --set \"log.filter=a \\\"b\" \\\n  --name \"50%%\" --zone \"\"\n";
        assert_eq!(up_flags(unit), ["--set", "log.filter=a \"b", "--name", "50%", "--zone", ""]);
    }
}
