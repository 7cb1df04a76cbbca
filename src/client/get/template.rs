//! `-o jsonpath=`: text with JSONPath expressions in braces.

use serde_json::Value;

use shoal_document::jsonpath::JsonPath;

/// A parsed template.
pub struct Template(Vec<Piece>);

enum Piece {
    Text(String),
    Path(JsonPath),
}

impl Template {
    /// Parses a template.
    ///
    /// # Errors
    /// If an expression is invalid or uses `range`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut pieces = Vec::new();
        let mut rest = text;
        while let Some((before, opened)) = rest.split_once('{') {
            let (expression, after) =
                opened.split_once('}').ok_or_else(|| format!("invalid JSONPath {text:?}: unclosed brace"))?;
            pieces.push(Piece::Text(before.into()));
            pieces.push(parse_expression(expression.trim())?);
            rest = after;
        }
        pieces.push(Piece::Text(rest.into()));
        Ok(Self(pieces))
    }

    /// Renders the template, with `separator` between the values of one path.
    pub fn render(&self, object: &Value, separator: &str) -> String {
        let print = |value: &Value| value.as_str().map_or_else(|| value.to_string(), String::from);
        let render = |piece: &Piece| match piece {
            Piece::Text(text) => text.clone(),
            Piece::Path(path) => path.find_lenient(object).into_iter().map(print).collect::<Vec<_>>().join(separator),
        };
        self.0.iter().map(render).collect()
    }
}

fn parse_expression(expression: &str) -> Result<Piece, String> {
    if let Some(text) = expression.strip_prefix('"').and_then(|text| text.strip_suffix('"')) {
        return Ok(Piece::Text(text.replace("\\n", "\n").replace("\\t", "\t")));
    }
    if expression.starts_with("range ") {
        return Err(format!("{expression:?} is not supported; use kubectl for ranges"));
    }
    let path = JsonPath::parse_lenient(expression);
    path.map(Piece::Path).map_err(|error| format!("invalid JSONPath {expression:?}: {error}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn render(template: &str) -> String {
        let object = json!({
            "items": [
                { "a": { "b.c": 1, "b": { "c": 2 }, "d": "x" }, "list": [] },
                { "a": { "d": "y" }, "list": [1] },
                { "a": null, "list": [2, 3] },
            ],
            "$ref": "r",
        });
        Template::parse(template).map_or_else(|error| error, |template| template.render(&object, " "))
    }

    #[test]
    fn jsonpath_templates_of_earlier_releases_keep_their_output() {
        for (template, expected) in [
            ("{.items[*].a.d}", "x y"),
            (r#"{.items[0].a.b\.c}{"\n"}"#, "1\n"),
            ("<{.items[-2].a['d']}>", "<y>"),
            ("{.nothing}", ""),
            ("{.items[1].a}", r#"{"d":"y"}"#),
            ("{.items[2].a}", "null"),
            ("{ items[0]a.d }", "x"),
            ("{$.items.[1].a.}", r#"{"d":"y"}"#),
            ("{.items[+1]..d}", ""),
            ("{.$ref}", "r"),
            (r#"{.items[0].a["b.c"]} {.items[0].a['b.c']}"#, "1 1"),
            ("{.items[*].list[*]}", "1 2 3"),
            ("{.items[*].list[1]}", "3"),
            ("{.items[*].list[-1]}", "1 3"),
            ("{.items[1].a[*]} {.items[1].a.*}", "y y"),
            ("{.items[9]}{.items[-9]}{.$ref[0]}", ""),
        ] {
            assert_eq!(render(template), expected, "{template}");
        }
    }

    #[test]
    fn jsonpath_supports_filters_and_slices() {
        assert_eq!(render(r#"{.items[?(@.a.d=="y")].list[0]}"#), "1");
        assert_eq!(render("{.items[1:].list}"), "[1] [2,3]");
    }

    #[test]
    fn invalid_jsonpath_is_rejected() {
        assert_eq!(render("{.a"), r#"invalid JSONPath "{.a": unclosed brace"#);
        assert_eq!(render("{.a[x]}"), r#"invalid JSONPath ".a[x]": invalid array index x"#);
        assert_eq!(render("{range .items[*]}{end}"), r#""range .items[*]" is not supported; use kubectl for ranges"#);
    }
}
