//! The parts of timestamps and durations.

use jiff::civil::DateTime;

use crate::error::EvalError;
use crate::function::Param::{Duration, Int, String, Timestamp};
use crate::function::{CallContext, EvalResult, Overload};
use crate::time::{HOUR, MINUTE, SECOND};
use crate::value::Value;

/// The work of loading the rules of a named time zone.
const ZONE_WORK: usize = 16 << 10;

pub const OVERLOADS: &[Overload] = &[
    Overload::member("getFullYear", "timestamp_to_year", &[Timestamp], Int, year),
    Overload::member("getFullYear", "timestamp_to_year_with_tz", &[Timestamp, String], Int, year),
    Overload::member("getMonth", "timestamp_to_month", &[Timestamp], Int, month),
    Overload::member("getMonth", "timestamp_to_month_with_tz", &[Timestamp, String], Int, month),
    Overload::member("getDayOfYear", "timestamp_to_day_of_year", &[Timestamp], Int, day_of_year),
    Overload::member("getDayOfYear", "timestamp_to_day_of_year_with_tz", &[Timestamp, String], Int, day_of_year),
    Overload::member("getDayOfMonth", "timestamp_to_day_of_month", &[Timestamp], Int, day_of_month),
    Overload::member("getDayOfMonth", "timestamp_to_day_of_month_with_tz", &[Timestamp, String], Int, day_of_month),
    Overload::member("getDate", "timestamp_to_day_of_month_1_based", &[Timestamp], Int, date),
    Overload::member("getDate", "timestamp_to_day_of_month_1_based_with_tz", &[Timestamp, String], Int, date),
    Overload::member("getDayOfWeek", "timestamp_to_day_of_week", &[Timestamp], Int, day_of_week),
    Overload::member("getDayOfWeek", "timestamp_to_day_of_week_with_tz", &[Timestamp, String], Int, day_of_week),
    Overload::member("getHours", "timestamp_to_hours", &[Timestamp], Int, hours),
    Overload::member("getHours", "timestamp_to_hours_with_tz", &[Timestamp, String], Int, hours),
    Overload::member("getHours", "duration_to_hours", &[Duration], Int, hours),
    Overload::member("getMinutes", "timestamp_to_minutes", &[Timestamp], Int, minutes),
    Overload::member("getMinutes", "timestamp_to_minutes_with_tz", &[Timestamp, String], Int, minutes),
    Overload::member("getMinutes", "duration_to_minutes", &[Duration], Int, minutes),
    Overload::member("getSeconds", "timestamp_to_seconds", &[Timestamp], Int, seconds),
    Overload::member("getSeconds", "timestamp_to_seconds_tz", &[Timestamp, String], Int, seconds),
    Overload::member("getSeconds", "duration_to_seconds", &[Duration], Int, seconds),
    Overload::member("getMilliseconds", "timestamp_to_milliseconds", &[Timestamp], Int, milliseconds),
    Overload::member("getMilliseconds", "timestamp_to_milliseconds_with_tz", &[Timestamp, String], Int, milliseconds),
    Overload::member("getMilliseconds", "duration_to_milliseconds", &[Duration], Int, milliseconds),
];

/// Reads a part of a timestamp in the given zone, or in UTC. `read` receives the year and the civil time.
fn part<'a>(context: &mut CallContext<'_>, args: &[Value<'a>], read: fn(i64, DateTime) -> i64) -> EvalResult<'a> {
    let (year, civil) = match args {
        [Value::Timestamp(time)] => time.civil(0),
        [Value::Timestamp(time), Value::String(zone)] => {
            context.meter.work(ZONE_WORK + zone.len())?;
            time.civil(time.offset_in(zone)?)
        }
        _ => return Err(EvalError::no_such_overload()),
    };
    Ok(Value::Int(read(year, civil)))
}

/// Returns the whole length of a duration, or `None` if the operand is not a duration.
fn in_units<'a>(args: &[Value<'a>], unit: i64) -> Option<Value<'a>> {
    if let [Value::Duration(nanos)] = args { Some(Value::Int(nanos / unit)) } else { None }
}

fn year<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    part(context, args, |year, _| year)
}

fn month<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    part(context, args, |_, time| i64::from(time.month()) - 1)
}

fn day_of_year<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    part(context, args, |_, time| i64::from(time.day_of_year()) - 1)
}

fn day_of_month<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    part(context, args, |_, time| i64::from(time.day()) - 1)
}

fn date<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    part(context, args, |_, time| time.day().into())
}

fn day_of_week<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    part(context, args, |_, time| time.weekday().to_sunday_zero_offset().into())
}

fn hours<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    in_units(args, HOUR).map_or_else(|| part(context, args, |_, time| time.hour().into()), Ok)
}

fn minutes<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    in_units(args, MINUTE).map_or_else(|| part(context, args, |_, time| time.minute().into()), Ok)
}

fn seconds<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    in_units(args, SECOND).map_or_else(|| part(context, args, |_, time| time.second().into()), Ok)
}

fn milliseconds<'a>(context: &mut CallContext<'_>, args: &[Value<'a>]) -> EvalResult<'a> {
    in_units(args, SECOND / 1000).map_or_else(|| part(context, args, |_, time| time.millisecond().into()), Ok)
}
