//! `-o custom-columns=HEADER:PATH,...`: a table whose cells are JSONPath expressions.

use serde_json::Value;

use super::table::ObjectTable;
use super::template::Template;

/// The header and the path of each column.
pub struct CustomColumns(Vec<(String, Template)>);

impl CustomColumns {
    /// Parses a specification. As in kubectl, the braces and the leading dot of a path are optional.
    ///
    /// # Errors
    /// If a column is not `HEADER:PATH`, or its path is not supported.
    pub fn parse(specification: &str) -> Result<Self, String> {
        let column = |text: &str| {
            let parts = text.split_once(':').filter(|(header, path)| !header.is_empty() && !path.is_empty());
            let (header, path) = parts
                .ok_or_else(|| format!("invalid column {text:?}; use HEADER:PATH, such as NAME:.metadata.name"))?;
            let path = path.trim_matches(['{', '}']).trim_start_matches('.');
            Ok((header.to_owned(), Template::parse(&format!("{{.{path}}}"))?))
        };
        specification.split(',').map(column).collect::<Result<_, _>>().map(Self)
    }

    /// A table with one row per object.
    pub fn render(&self, objects: &[Value], no_headers: bool) -> String {
        let cell = |path: &Template, object: &Value| match path.render(object, ",") {
            text if text.is_empty() => "<none>".to_owned(),
            text => text,
        };
        // The header is passed as a row, because `ObjectTable` would change its case.
        let header = (!no_headers).then(|| self.0.iter().map(|(header, _)| header.clone()).collect());
        let rows = objects.iter().map(|object| self.0.iter().map(|(_, path)| cell(path, object)).collect());
        ObjectTable::plain(&[], header.into_iter().chain(rows).collect()).render(true)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn custom_columns_join_lists_and_mark_missing_fields() {
        let columns =
            CustomColumns::parse("Name:metadata.name,IMAGES:{.containers[*].image},IP:.status.podIP").unwrap();
        let pod = json!({ "metadata": { "name": "web" }, "containers": [{ "image": "a" }, { "image": "b" }] });
        assert_eq!(columns.render(&[pod], false), "Name   IMAGES   IP\nweb    a,b      <none>\n");
        assert!(["", "NAME", "NAME:", "A:.a,"].into_iter().all(|text| CustomColumns::parse(text).is_err()));
    }
}
