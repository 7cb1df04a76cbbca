//! The attribute that plants a fault in a function, so that the simulator can prove that it would catch it.
//!
//! The function's own text is the product's code. Only a build with the feature `mutants` changes it; there the fault acts while
//! `shoal_world::mutant` has chosen its name. `scripts/mutants` tests every use.

use proc_macro::{Delimiter, Group, TokenStream, TokenTree};

/// Plants a fault in the function below.
///
/// - `#[fault("name", STATEMENT)]` runs the statement first.
/// - `#[fault("name", before BEGINNING => STATEMENT)]` runs it before the statement with that beginning.
/// - `#[fault("name", EXPRESSION => OTHER)]` evaluates the other expression in its place.
///
/// What is looked for must be in the function exactly once, or no build compiles.
#[proc_macro_attribute]
pub fn fault(arguments: TokenStream, function: TokenStream) -> TokenStream {
    match plant(&tokens(arguments), &tokens(function.clone())) {
        Ok(planted) if cfg!(feature = "mutants") => planted,
        Ok(_) => function,
        Err(why) => [code(&format!("compile_error!({why:?});")), function].into_iter().collect(),
    }
}

fn plant(arguments: &[TokenTree], function: &[TokenTree]) -> Result<TokenStream, &'static str> {
    let [TokenTree::Literal(name), _comma, rule @ ..] = arguments else { return Err("a fault begins with its name") };
    let [signature @ .., TokenTree::Group(body)] = function else { return Err("a fault is planted in a function") };
    let if_chosen = |then: &[TokenTree]| {
        join([code(&format!("if ::shoal_world::mutant::mutant({name})")), group(Delimiter::Brace, stream(then))])
    };
    let body = match rule.windows(2).position(|two| spelling(two) == "=>").map(|arrow| rule.split_at(arrow)) {
        Some(([word, beginning @ ..], [_, _, then @ ..])) if word.to_string() == "before" => {
            replace_once(body, beginning, &join([if_chosen(then), stream(beginning)]))?
        }
        Some((right, [_, _, wrong @ ..])) => {
            let either = join([if_chosen(wrong), code("else"), group(Delimiter::Brace, stream(right))]);
            replace_once(body, right, &group(Delimiter::Parenthesis, either))?
        }
        _ => join([if_chosen(rule), body.stream()]),
    };
    Ok(join([code("#[allow(unused_parens, unused_braces)]"), stream(signature), group(Delimiter::Brace, body)]))
}

fn replace_once(body: &Group, old: &[TokenTree], new: &TokenStream) -> Result<TokenStream, &'static str> {
    let mut count = 0;
    let replaced = replace(&tokens(body.stream()), old, new, &mut count);
    if count == 1 { Ok(replaced) } else { Err("the place of this fault is not in the function exactly once") }
}

fn replace(mut rest: &[TokenTree], old: &[TokenTree], new: &TokenStream, count: &mut usize) -> TokenStream {
    let (mut out, wanted) = (TokenStream::new(), spelling(old));
    while let [first, after @ ..] = rest {
        let found = rest.split_at_checked(old.len().max(1)).filter(|(here, _)| spelling(here) == wanted);
        *count += usize::from(found.is_some());
        out.extend(match (found, first) {
            (Some(_), _) => new.clone(),
            (None, TokenTree::Group(inner)) => {
                group(inner.delimiter(), replace(&tokens(inner.stream()), old, new, count))
            }
            (None, token) => token.clone().into(),
        });
        rest = found.map_or(after, |(_, after)| after);
    }
    out
}

fn spelling(tokens: &[TokenTree]) -> String {
    tokens.iter().map(ToString::to_string).collect::<String>().replace(char::is_whitespace, "")
}

fn tokens(stream: TokenStream) -> Vec<TokenTree> {
    stream.into_iter().collect()
}

fn stream(tokens: &[TokenTree]) -> TokenStream {
    tokens.iter().cloned().collect()
}

fn join<const N: usize>(parts: [TokenStream; N]) -> TokenStream {
    parts.into_iter().collect()
}

fn group(delimiter: Delimiter, inner: TokenStream) -> TokenStream {
    TokenTree::from(Group::new(delimiter, inner)).into()
}

fn code(text: &str) -> TokenStream {
    text.parse().unwrap_or_default()
}
