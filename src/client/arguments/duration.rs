//! Parsers for flags that take a duration.

use std::time::Duration;

/// Longer durations are shortened to this, so that adding one to the current time cannot overflow.
const MAX: Duration = Duration::from_hours(100 * 365 * 24);
const EXPECTED: &str = "expected a duration such as 90s, 5m, 1h30m or 7d";
/// The units and their milliseconds.
pub const DURATION_UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// One or more numbers with units: `90s`, `7d`, `1h30m`. Zero needs no unit.
pub fn exact(text: &str) -> Result<Duration, String> {
    let expected = || "a duration such as 500ms, 90s, 10m, 1h or 7d".to_string();
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    let mut total = 0_u64;
    let mut rest = text;
    loop {
        let (digits, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len()));
        let (unit, after) = after.split_at(after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len()));
        let (_, factor) = DURATION_UNITS.iter().find(|(name, _)| *name == unit).ok_or_else(expected)?;
        let millis = digits.parse::<u64>().ok().and_then(|value| value.checked_mul(*factor));
        total = millis.and_then(|millis| total.checked_add(millis)).ok_or_else(expected)?;
        if after.is_empty() {
            return Ok(Duration::from_millis(total));
        }
        rest = after;
    }
}

/// Parses one or more numbers with units, such as `90s` or `1h30m`.
///
/// # Errors
/// If a number or a unit is missing or invalid.
pub fn with_units(text: &str) -> Result<Duration, String> {
    let mut total = Duration::ZERO;
    let mut rest = text;
    loop {
        let unit_start = rest.trim_start_matches(|character: char| character.is_ascii_digit());
        let next = unit_start.trim_start_matches(|character: char| !character.is_ascii_digit());
        let (part, _) = rest.split_at(rest.len() - next.len());
        total = total.saturating_add(exact(part).map_err(|_| EXPECTED)?);
        if next.is_empty() {
            return Ok(total.min(MAX));
        }
        rest = next;
    }
}

/// Like [`with_units`]; a bare number is seconds.
///
/// # Errors
/// If the text is neither a number nor a duration.
pub fn or_seconds(text: &str) -> Result<Duration, String> {
    text.parse().map_or_else(|_| with_units(text), |seconds| Ok(Duration::from_secs(seconds).min(MAX)))
}

/// The length of a simulation in minutes; a bare number is minutes.
pub fn simulated_minutes(text: &str) -> Result<u64, String> {
    let whole_minutes = || {
        let duration = with_units(text).ok().filter(|duration| duration.as_millis() % 60_000 == 0)?;
        Some(duration.as_secs() / 60)
    };
    let minutes = text.parse().ok().or_else(whole_minutes).filter(|minutes| (1..=1440).contains(minutes));
    minutes.ok_or_else(|| "expected whole minutes from 1m to 24h, such as 5, 90m or 2h".to_owned())
}

/// Rounds up, for API fields that take whole seconds and give 0 a meaning of its own.
pub fn whole_seconds(duration: Duration) -> u64 {
    duration.as_secs() + u64::from(duration.subsec_nanos() > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_take_units_and_bare_seconds() {
        for (text, millis) in [("120", 120_000), ("0", 0), ("5m", 300_000), ("1h30m", 5_400_000), ("1s500ms", 1_500)] {
            assert_eq!(or_seconds(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "m", "-5", "5 m", "1m30", "5x", "5µs", "99999999999999999999d"] {
            assert_eq!(or_seconds(text), Err(EXPECTED.to_owned()), "{text}");
        }
        assert_eq!(or_seconds(&u64::MAX.to_string()), Ok(MAX));
        assert_eq!(whole_seconds(Duration::from_millis(1)), 1);
    }

    #[test]
    fn a_bare_simulation_length_is_minutes() {
        assert_eq!(["5", "90m", "2h", "120s"].map(simulated_minutes), [Ok(5), Ok(90), Ok(120), Ok(2)]);
        assert!(["0", "1441", "90s", "25h", "x"].into_iter().all(|text| simulated_minutes(text).is_err()));
    }
}
