//! Texts with the variables of nginx, for rewrites, redirects and authentication requests.

use serde::{Deserialize, Serialize};

/// A valid text with variables. It has no control characters, so it cannot add a line to a request or response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template(Vec<Part>);

/// A value from the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Variable {
    /// `$1` to `$9`: a group of the path's regular expression.
    Group(u8),
    /// `$host`: the host name without the port.
    Host,
    /// `$http_host`, `$best_http_host`: the host as the client sent it.
    HostWithPort,
    /// `$scheme`, `$pass_access_scheme`.
    Scheme,
    /// `$request_uri`: the path and query as the client sent them.
    RequestUri,
    /// `$escaped_request_uri`: the same, encoded for use as a query parameter.
    EscapedRequestUri,
    /// `$uri`: the path.
    Path,
    /// `$args`, `$query_string`.
    Query,
    /// `$is_args`: `?` if there is a query.
    QueryMark,
    /// `$remote_addr`.
    ClientAddress,
    /// `$server_port`.
    Port,
    /// `$request_method`.
    Method,
}

/// Why a text is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    /// It has a space, a control character, a backslash, a quote or a character outside ASCII.
    #[error("the character {0:?} must be percent-encoded")]
    Character(char),
    /// It names a variable that the proxy does not have.
    #[error("the variable ${0} is not supported")]
    Variable(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Part {
    Text(String),
    Value(Variable),
}

impl Template {
    /// Parses `$name`, `${name}` and `$1` to `$9`.
    pub fn parse(text: &str) -> Result<Self, TemplateError> {
        if let Some(invalid) = text.chars().find(|one| !one.is_ascii_graphic() || "\\\"<>`".contains(*one)) {
            return Err(TemplateError::Character(invalid));
        }
        let mut pieces = text.split('$');
        let mut parts: Vec<Part> = pieces.next().map(|start| Part::Text(start.to_owned())).into_iter().collect();
        for piece in pieces {
            let (name, rest) = split_name(piece);
            let variable = Variable::named(name).ok_or_else(|| TemplateError::Variable(name.to_owned()))?;
            parts.extend([Part::Value(variable), Part::Text(rest.to_owned())]);
        }
        parts.retain(|part| !matches!(part, Part::Text(text) if text.is_empty()));
        Ok(Self(parts))
    }

    /// The text, with `append` called for each variable.
    pub fn expand(&self, mut append: impl FnMut(Variable, &mut String)) -> String {
        let mut text = String::new();
        for part in &self.0 {
            match part {
                Part::Text(literal) => text.push_str(literal),
                Part::Value(variable) => append(*variable, &mut text),
            }
        }
        text
    }
}

impl Variable {
    fn named(name: &str) -> Option<Self> {
        Some(match name {
            "host" => Self::Host,
            "http_host" | "best_http_host" => Self::HostWithPort,
            "scheme" | "pass_access_scheme" => Self::Scheme,
            "request_uri" => Self::RequestUri,
            "escaped_request_uri" => Self::EscapedRequestUri,
            "uri" => Self::Path,
            "args" | "query_string" => Self::Query,
            "is_args" => Self::QueryMark,
            "remote_addr" => Self::ClientAddress,
            "server_port" => Self::Port,
            "request_method" => Self::Method,
            _ => Self::Group(name.parse().ok().filter(|group| (1..=9).contains(group))?),
        })
    }
}

/// Appends `bytes`, percent-encoding all but unreserved characters and those in `keep`.
pub fn append_escaped(text: &mut String, bytes: impl IntoIterator<Item = u8>, keep: &[u8]) {
    for byte in bytes {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) || keep.contains(&byte) {
            text.push(char::from(byte));
        } else {
            text.push_str(&format!("%{byte:02X}"));
        }
    }
}

/// Splits the text after a `$` into the variable's name and the rest.
fn split_name(piece: &str) -> (&str, &str) {
    if let Some(braced) = piece.strip_prefix('{').and_then(|rest| rest.split_once('}')) {
        return braced;
    }
    let length = if piece.starts_with(|first: char| first.is_ascii_digit()) {
        1
    } else {
        piece.find(|one: char| !one.is_ascii_alphanumeric() && one != '_').unwrap_or(piece.len())
    };
    piece.split_at(length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn template_expands_variables() {
        let template = Template::parse("$scheme://${host}x/$12?$args").unwrap();
        let text = template.expand(|variable, text| text.push_str(&format!("[{variable:?}]")));
        assert_eq!(text, "[Scheme]://[Host]x/[Group(1)]2?[Query]");
    }

    #[test]
    fn template_rejects_line_breaks_and_unknown_variables() {
        assert_eq!(Template::parse("/a\r\nX: y"), Err(TemplateError::Character('\r')));
        assert_eq!(Template::parse("/a b"), Err(TemplateError::Character(' ')));
        assert_eq!(Template::parse("/$http_cookie"), Err(TemplateError::Variable("http_cookie".into())));
        assert_eq!(Template::parse("/$0"), Err(TemplateError::Variable("0".into())));
    }
}
