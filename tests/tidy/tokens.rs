//! Splits Rust source into the tokens that the import graph needs. Comments, literals and test code are dropped.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Token<'a> {
    /// An identifier, `::` or one punctuation character.
    pub text: &'a str,
    pub line: usize,
}

impl Token<'_> {
    pub fn is_word(&self) -> bool {
        self.text.starts_with(is_word_character)
    }
}

/// Keywords that start an item. An item's header can contain commas, which end a field or a match arm.
const ITEM_KEYWORDS: [&str; 10] = ["fn", "impl", "struct", "enum", "trait", "type", "const", "static", "mod", "let"];

/// The tokens of `source`, without the items that `#[cfg(test)]` marks.
pub fn product_tokens(source: &str) -> Vec<Token<'_>> {
    let all = tokenize(source);
    let mut kept = Vec::new();
    let mut rest = all.as_slice();
    while let Some((first, tail)) = rest.split_first() {
        let is_test = starts_with(rest, &["#", "[", "cfg", "(", "test", ")"])
            || starts_with(rest, &["#", "[", "cfg", "(", "all", "(", "test", ","]);
        if is_test {
            rest = skip_item(rest);
        } else {
            kept.push(*first);
            rest = tail;
        }
    }
    kept
}

fn starts_with(tokens: &[Token<'_>], texts: &[&str]) -> bool {
    tokens.iter().map(|token| token.text).take(texts.len()).eq(texts.iter().copied())
}

/// Returns the tokens after the first item, statement, field or match arm.
fn skip_item<'t, 'a>(tokens: &'t [Token<'a>]) -> &'t [Token<'a>] {
    let mut depth = 0;
    let mut is_item = false;
    for (index, token) in tokens.iter().enumerate() {
        match (token.text, depth) {
            (")" | "]" | "}", 0) => return tokens.split_at(index).1,
            (";", 0) | ("}", 1) => return tokens.split_at(index + 1).1,
            (",", 0) if !is_item => return tokens.split_at(index + 1).1,
            ("(" | "[" | "{", _) => depth += 1,
            (")" | "]" | "}", _) => depth -= 1,
            (word, 0) => is_item |= ITEM_KEYWORDS.contains(&word),
            _ => {}
        }
    }
    &[]
}

fn tokenize(source: &str) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    let mut rest = source;
    let mut line = 1;
    while let Some(first) = rest.chars().next() {
        let ignored = comment_length(rest).or_else(|| raw_string_length(rest)).or_else(|| literal_length(rest));
        let length = ignored.unwrap_or_else(|| match first {
            ':' if rest.starts_with("::") => 2,
            _ if is_word_character(first) => rest.find(|c| !is_word_character(c)).unwrap_or(rest.len()),
            _ => first.len_utf8(),
        });
        let (text, tail) = rest.split_at(length);
        if ignored.is_none() && !first.is_whitespace() {
            tokens.push(Token { text, line });
        }
        line += text.matches('\n').count();
        rest = tail;
    }
    tokens
}

fn comment_length(text: &str) -> Option<usize> {
    if text.starts_with("//") {
        return Some(text.find('\n').unwrap_or(text.len()));
    }
    let mut rest = text.strip_prefix("/*")?;
    // Block comments nest.
    while !rest.starts_with("*/") {
        let step = if rest.starts_with("/*") { comment_length(rest)? } else { rest.chars().next()?.len_utf8() };
        rest = rest.split_at(step).1;
    }
    Some(text.len() - rest.len() + 2)
}

fn raw_string_length(text: &str) -> Option<usize> {
    let after_prefix = text.strip_prefix(['b', 'c']).unwrap_or(text).strip_prefix('r')?;
    let quoted = after_prefix.trim_start_matches('#');
    let content = quoted.strip_prefix('"')?;
    let end = format!("\"{}", "#".repeat(after_prefix.len() - quoted.len()));
    Some(text.len() - content.len() + content.find(&end)? + end.len())
}

/// The length of a string or character literal. A lifetime is neither.
fn literal_length(text: &str) -> Option<usize> {
    let quote = text.chars().next().filter(|first| matches!(first, '"' | '\''))?;
    if quote == '\'' && !text.starts_with("'\\") && text.chars().nth(2) != Some('\'') {
        return None;
    }
    let mut characters = text.char_indices().skip(1);
    loop {
        let (index, character) = characters.next()?;
        if character == quote {
            return Some(index + 1);
        }
        if character == '\\' {
            characters.next();
        }
    }
}

fn is_word_character(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}
