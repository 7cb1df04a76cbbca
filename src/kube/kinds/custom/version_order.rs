//! The order of the versions of a custom resource.

/// How Kubernetes ranks versions: `v2`, `v1`, `v1beta2`, `v1alpha1`, and then others by name.
pub fn priority(name: &str) -> (u8, u64, u64, std::cmp::Reverse<String>) {
    let other = || (0, 0, 0, std::cmp::Reverse(name.to_owned()));
    let Some(rest) = name.strip_prefix('v') else { return other() };
    let digits = rest.len() - rest.trim_start_matches(|letter: char| letter.is_ascii_digit()).len();
    let (major, rest) = rest.split_at(digits);
    let Ok(major) = major.parse::<u64>() else { return other() };
    let same = || std::cmp::Reverse(String::new());
    let minor = |rank: u8, text: &str| text.parse().map_or_else(|_| other(), |minor| (rank, major, minor, same()));
    match (rest.strip_prefix("beta"), rest.strip_prefix("alpha")) {
        _ if rest.is_empty() => (3, major, 0, same()),
        (Some(text), _) => minor(2, text),
        (_, Some(text)) => minor(1, text),
        _ => other(),
    }
}
