//! Converts scalars to the types and the notation of the canonical model. A variable makes any scalar a string.

use serde_json::Value;

const SECOND_NS: u64 = 1_000_000_000;

/// The error says which notation was expected.
pub(super) type Parsed = Result<Value, &'static str>;

pub(super) fn boolean(text: &str) -> Parsed {
    match text.to_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Ok(true.into()),
        "false" | "no" | "n" | "off" => Ok(false.into()),
        _ => Err("true or false"),
    }
}

pub(super) fn integer(text: &str) -> Parsed {
    text.parse::<i64>().map(Value::from).or(Err("an integer"))
}

pub(super) fn count(text: &str) -> Parsed {
    text.parse::<u32>().map(Value::from).or(Err("an integer of 0 or more"))
}

pub(super) fn device_count(text: &str) -> Parsed {
    integer(if text.eq_ignore_ascii_case("all") { "-1" } else { text })
}

pub(super) fn port(text: &str) -> Parsed {
    text.parse::<u16>().map(Value::from).or(Err("a port up to 65535"))
}

pub(super) fn address(text: &str) -> Parsed {
    text.parse::<std::net::IpAddr>().map(|_| text.into()).or(Err("an IP address"))
}

pub(super) fn number(text: &str) -> Parsed {
    let number = text.parse::<f64>().ok().filter(|number| number.is_finite()).ok_or("a number")?;
    Ok(integer(&number.to_string()).unwrap_or(number.into()))
}

pub(super) fn file_mode(text: &str) -> Parsed {
    let mode = u32::from_str_radix(text.trim_start_matches("0o"), 8).or(Err("an octal mode such as 0440"))?;
    Ok(format!("0{mode:o}").into())
}

/// A number of bytes, as a string. All units are powers of 1024, and -1 means unlimited.
pub(super) fn bytes(text: &str) -> Parsed {
    if text == "-1" {
        return Ok(text.into());
    }
    let parse = || {
        let (number, unit) = split_number(text)?;
        let unit = unit.trim_start().to_lowercase();
        let prefix = unit.strip_suffix("ib").or(unit.strip_suffix('b')).unwrap_or(&unit);
        let power = ["", "k", "m", "g", "t", "p"].iter().position(|known| *known == prefix)?;
        Some(number * 1024_f64.powi(power as i32)).filter(|bytes| *bytes < i64::MAX as f64)
    };
    Ok((parse().ok_or("a size such as 512m")? as i64).to_string().into())
}

/// A duration in Go's notation, such as `1m30s`.
pub(super) fn duration(text: &str) -> Parsed {
    let total = if text == "0" { 0 } else { parse_duration_ns(text).ok_or("a duration such as 1m30s")? };
    let minutes = total / (60 * SECOND_NS);
    let seconds = (total % (60 * SECOND_NS)) as f64 / 1e9;
    Ok(Value::String(match (total, minutes) {
        (1..1_000, _) => format!("{total}ns"),
        (1_000..1_000_000, _) => format!("{}µs", total as f64 / 1e3),
        (1_000_000..SECOND_NS, _) => format!("{}ms", total as f64 / 1e6),
        (_, 0) => format!("{seconds}s"),
        (_, 1..60) => format!("{minutes}m{seconds}s"),
        _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }))
}

fn parse_duration_ns(mut rest: &str) -> Option<u64> {
    let mut total = 0.0;
    loop {
        let (number, tail) = split_number(rest)?;
        rest = tail.trim_start_matches(char::is_alphabetic);
        let unit_ns = match tail.strip_suffix(rest)? {
            "ns" => 1,
            "us" | "µs" => 1_000,
            "ms" => 1_000_000,
            "s" => SECOND_NS,
            "m" => 60 * SECOND_NS,
            "h" => 3_600 * SECOND_NS,
            "d" => 86_400 * SECOND_NS,
            "w" => 604_800 * SECOND_NS,
            _ => return None,
        };
        total += number * unit_ns as f64;
        if rest.is_empty() {
            return (total < i64::MAX as f64).then_some(total.round() as u64);
        }
    }
}

fn split_number(text: &str) -> Option<(f64, &str)> {
    let rest = text.trim_start_matches(|character: char| character.is_ascii_digit() || character == '.');
    Some((text.strip_suffix(rest)?.parse().ok()?, rest))
}
