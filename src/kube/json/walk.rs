//! Visits parts of JSON that is known to be valid, without decoding the rest.

use super::read::Reader;

impl<'t> Reader<'t> {
    /// Calls `visit` with the name of each field of the next value. `visit` must advance past the field's value.
    /// Null counts as an empty object.
    pub fn each_field(&mut self, visit: &mut dyn FnMut(&mut Self, &str) -> Option<()>) -> Option<()> {
        let mut has_more = self.enter(b'{', b'}')?;
        while has_more {
            self.token().filter(|token| *token == b'"')?;
            let name = self.borrowed_string()?;
            self.token().filter(|token| *token == b':')?;
            visit(self, &name)?;
            has_more = self.token()? == b',';
        }
        Some(())
    }

    /// The text at a path of field names, or `Some(None)` if it is absent or null. Nothing after it is read.
    pub fn text_at(mut self, path: &[&str]) -> Option<Option<&'t str>> {
        for wanted in path {
            let mut is_found = false;
            let ended = self.each_field(&mut |reader, name| {
                is_found = name == *wanted;
                if is_found { None } else { reader.value_text().map(drop) }
            });
            if !is_found {
                return ended.map(|()| None);
            }
        }
        self.value_text().map(|text| Some(text).filter(|text| *text != "null"))
    }

    /// Calls `visit` for each item of the next value. `visit` must advance past the item. Null counts as an empty list.
    pub fn each_item(&mut self, visit: &mut dyn FnMut(&mut Self) -> Option<()>) -> Option<()> {
        let mut has_more = self.enter(b'[', b']')?;
        while has_more {
            visit(self)?;
            has_more = self.token()? == b',';
        }
        Some(())
    }

    /// Advances past the next value, and returns its text.
    pub fn value_text(&mut self) -> Option<&'t str> {
        let first = self.token()?;
        let start = self.at - 1;
        match first {
            b'"' => self.skip_string()?,
            b'{' | b'[' => {
                self.at = start;
                self.skip_nested()?;
            }
            _ => {
                self.at +=
                    self.rest().iter().take_while(|byte| !matches!(**byte, 0..=b' ' | b',' | b']' | b'}')).count();
            }
        }
        self.text.get(start..self.at)
    }

    /// Advances to the first member of an object or a list. If there is none, advances past it and returns false.
    fn enter(&mut self, opening: u8, closing: u8) -> Option<bool> {
        let first = self.token()?;
        if first != opening {
            return self.skip("ull").filter(|()| first == b'n').map(|()| false);
        }
        let has_members = self.token()? != closing;
        self.at -= usize::from(has_members);
        Some(has_members)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn items(json: &str) -> Option<String> {
        let mut found = Vec::new();
        Reader::new(json).each_field(&mut |reader, name| {
            reader.each_item(&mut |reader| reader.value_text().map(|item| found.push(format!("{name}={item}"))))
        })?;
        Some(found.join(" "))
    }

    #[test]
    fn walk_follows_a_path() {
        let json = r#"{"x":{"a":{"b":1}},"a":{"c":null,"b":[2]}}"#;
        for (path, expected) in [(["a", "b"], Some("[2]")), (["a", "c"], None), (["x", "b"], None), (["y", "b"], None)]
        {
            assert_eq!(Reader::new(json).text_at(&path), Some(expected), "{path:?}");
        }
    }

    #[test]
    fn walk_finds_the_text_of_each_value() {
        for (json, expected) in [
            (r#"{"a":[-1.5,"]\"",{"b":[]},null],"c":[true]}"#, Some(r#"a=-1.5 a="]\"" a={"b":[]} a=null c=true"#)),
            (r#" { "a" : [ 1 , 2 ] , "\u0062":[3], "c":null, "d":[ ] } "#, Some("a=1 a=2 b=3")),
            ("null", Some("")),
            ("{}", Some("")),
            (r#"{"a":1}"#, None),
            (r#"{"a":[1"#, None),
            ("", None),
        ] {
            assert_eq!(items(json).as_deref(), expected, "{json}");
        }
    }
}
