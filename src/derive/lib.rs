//! `#[derive(ThreadSafe)]`, which shortens the build.
//!
//! To prove that a future is `Send`, the compiler visits every type that the future can reach. In a method with lifetime
//! bounds, which `#[async_trait]` adds, it does not cache the result and repeats that walk many times. Explicit
//! implementations on the few types that reach thousands of others end the walk there.

use proc_macro::{Delimiter, TokenStream, TokenTree};

/// Implements `Send` and `Sync` for a struct without generic parameters. The build fails unless every field has both.
#[proc_macro_derive(ThreadSafe)]
pub fn thread_safe(item: TokenStream) -> TokenStream {
    let tokens: Vec<_> = item.into_iter().skip_while(|token| token.to_string() != "struct").collect();
    let [_, TokenTree::Ident(name), TokenTree::Group(fields), ..] = &tokens[..] else {
        return code(r#"compile_error!("ThreadSafe requires a struct with fields and without generic parameters");"#);
    };
    let end = if fields.delimiter() == Delimiter::Parenthesis { ";" } else { "" };
    // SAFETY of the generated implementations: a copy of the struct has the same fields, and the compiler derives the
    // traits for it in the usual way.
    code(&format!(
        "#[allow(dead_code)]
        const _: () = {{
            struct ThreadSafeFields {fields}{end}
            const fn require<T: Send + Sync>() {{}}
            require::<ThreadSafeFields>();
            unsafe impl Send for {name} {{}}
            unsafe impl Sync for {name} {{}}
        }};"
    ))
}

fn code(text: &str) -> TokenStream {
    text.parse().unwrap_or_default()
}
