//! Dates, times and durations.

/// Units of a duration: those that are matched as a whole, and the start of a longer word.
const UNITS: &[(&[&str], &str)] = &[
    (&["ns"], "nano"),
    (&["us", "µs"], "micro"),
    (&["ms"], "milli"),
    (&["s"], "sec"),
    (&["m"], "min"),
    (&["h", "hr"], "hour"),
    (&["d"], "day"),
    (&["w", "wk"], "week"),
];

/// `2006-01-02`, a day that exists.
pub fn is_date(text: &str) -> bool {
    let [year, month, day] = text.split('-').collect::<Vec<_>>()[..] else { return false };
    let (Some(year), Some(month), Some(day)) = (digits(year, 4), digits(month, 2), digits(day, 2)) else {
        return false;
    };
    let leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let days = match month {
        2 => 28 + u32::from(leap),
        4 | 6 | 9 | 11 => 30,
        1..=12 => 31,
        _ => return false,
    };
    (1..=days).contains(&day)
}

/// `2006-01-02T15:04:05.000Z`, with or without a fraction; the zone may be an offset.
pub fn is_date_time(text: &str) -> bool {
    let text = text.to_lowercase();
    let mut parts = text.split('t');
    parts.next().is_some_and(is_date) && parts.next().is_some_and(is_time)
}

fn is_time(text: &str) -> bool {
    let Some((clock, rest)) = text.split_at_checked("00:00:00".len()) else { return false };
    let zone = match rest.strip_prefix('.') {
        Some(fraction) => match fraction.trim_start_matches(|next: char| next.is_ascii_digit()) {
            zone if zone.len() == fraction.len() => return false,
            zone => zone,
        },
        None => rest,
    };
    let [hour, minute, second] = clock.split(':').collect::<Vec<_>>()[..] else { return false };
    let below = |text, end| digits(text, 2).is_some_and(|number| number < end);
    below(hour, 24) && below(minute, 60) && below(second, 60) && (zone == "z" || is_offset(zone))
}

fn is_offset(text: &str) -> bool {
    let hours_and_minutes = text.strip_prefix(['+', '-']).and_then(|text| text.split_once(':'));
    hours_and_minutes.is_some_and(|(hours, minutes)| digits(hours, 2).is_some() && digits(minutes, 2).is_some())
}

/// `1h30m`, `22 ns` or `5 days`: a number with a unit anywhere in the text will do.
pub fn is_duration(text: &str) -> bool {
    let mut rest = text;
    while let Some(start) = rest.find(|next: char| next.is_ascii_digit()) {
        let from = rest.get(start..).unwrap_or_default();
        let after = from.trim_start_matches(|next: char| next.is_ascii_digit());
        let word = after.trim_start();
        rest = word.trim_start_matches(is_letter_of_unit);
        let unit = word.strip_suffix(rest).unwrap_or_default().to_lowercase();
        if UNITS.iter().any(|(whole, start)| whole.contains(&unit.as_str()) || unit.starts_with(start)) {
            return true;
        }
    }
    matches!(text, "0" | "+0" | "-0")
}

fn is_letter_of_unit(next: char) -> bool {
    next.is_ascii_alphabetic() || next == 'µ'
}

fn digits(text: &str, count: usize) -> Option<u32> {
    let fits = text.len() == count && text.bytes().all(|byte| byte.is_ascii_digit());
    if fits { text.parse().ok() } else { None }
}
