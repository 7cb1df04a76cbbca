//! Kubernetes' URL library.

use std::any::Any;

use super::operands::{copy, one_pass, opaque, text};
use crate::budget::VALUE_SIZE;
use crate::error::EvalError;
use crate::formats::url::{RequestUrl, check_request_uri};
use crate::function::{CallContext, EvalResult, Implementation, Overload, Param};
use crate::value::{Opaque, Value};

const TYPE_NAME: &str = "kubernetes.URL";
const URL: Param = Param::Opaque(TYPE_NAME);
const QUERY: Param = Param::Map(&Param::String, &Param::List(&Param::String));

/// Bytes that parsing allocates for a byte of input, at most: it runs twice, and escaping triples a byte.
const PARSE_BYTES: usize = 8;

pub const OVERLOADS: &[Overload] = &[
    Overload::global("url", "string_to_url", &[Param::String], URL, parse).cost(one_pass),
    Overload::global("isURL", "is_url_string", &[Param::String], Param::Bool, is_url),
    getter("getScheme", "url_get_scheme", |cx, operands| copy(cx, &url(operands)?.scheme)),
    getter("getHost", "url_get_host", |cx, operands| copy(cx, &url(operands)?.host)),
    getter("getHostname", "url_get_hostname", |cx, operands| host_part(cx, operands, false)),
    getter("getPort", "url_get_port", |cx, operands| host_part(cx, operands, true)),
    getter("getEscapedPath", "url_get_escaped_path", |cx, operands| copy(cx, &url(operands)?.escaped_path)),
    Overload::member("getQuery", "url_get_query", &[URL], QUERY, query),
];

impl Opaque for RequestUrl {
    fn type_name(&self) -> &'static str {
        TYPE_NAME
    }

    fn equals(&self, other: &dyn Opaque) -> bool {
        (other as &dyn Any).downcast_ref() == Some(self)
    }

    fn bytes(&self) -> usize {
        self.length()
    }
}

const fn getter(name: &'static str, id: &'static str, call: Implementation) -> Overload {
    Overload::member(name, id, &[URL], Param::String, call)
}

fn parse<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let text = text(operands, 0)?;
    cx.meter.allocate(text.len().saturating_mul(PARSE_BYTES))?;
    let failed = |error| EvalError::new(format!("URL parse error during conversion from string: {error}"));
    RequestUrl::parse(text).map(Value::opaque).map_err(failed)
}

fn is_url<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let text = text(operands, 0)?;
    cx.meter.work(text.len().saturating_mul(PARSE_BYTES))?;
    Ok(check_request_uri(text).is_ok().into())
}

fn host_part<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>], wants_port: bool) -> EvalResult<'a> {
    let url = url(operands)?;
    cx.meter.work(url.host.len())?;
    let (hostname, port) = url.hostname_and_port();
    copy(cx, if wants_port { port } else { hostname })
}

fn query<'a>(cx: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let url = url(operands)?;
    // Two bytes of the query can make a key and a value.
    cx.meter.work(url.length().saturating_mul(VALUE_SIZE))?;
    let mut entries = Vec::new();
    for (key, values) in url.query() {
        cx.meter.allocate_values(values.len() + 2)?;
        let values: Result<Vec<_>, _> = values.iter().map(|value| copy(cx, value)).collect();
        entries.push((copy(cx, &key)?, values?.into()));
    }
    Value::map(entries)
}

fn url<'v>(operands: &'v [Value<'_>]) -> Result<&'v RequestUrl, EvalError> {
    opaque(operands, 0)
}
