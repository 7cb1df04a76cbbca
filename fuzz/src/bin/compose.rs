//! Any text as a Compose value and as a `.env` file: interpolation stays within its limits, and escaping is exact.
#![no_main]

use shoal_compose::load::dotenv;
use shoal_compose::load::interpolate::{MAX_VALUE_BYTES, Variables, interpolate};
use shoal_compose::project::SourceLine;

const SEEDS: [&str; 3] = [
    "$A ${A} $$A $1 ${E:-${U-{é}}} ${A:+x} ${E+$U}",
    "${A?a} ${U:?needs $A}",
    "# note\nexport A = b # note\nB='$A\\''\nC: \"${A}\\n\\0101\\$\n\"\nD\n",
];

fn run(bytes: &[u8]) {
    let Ok(text) = shoal_model::text::decode(bytes) else { return };
    let variables = Variables::from([("A".into(), text.clone()), ("E".into(), String::new())]);
    let expand = |template: &str| interpolate(template, &[&variables]).map(|result| result.text);
    assert!(expand(&text).unwrap_or_default().len() <= MAX_VALUE_BYTES);
    if text.len() <= MAX_VALUE_BYTES {
        assert_eq!(expand(&text.replace('$', "$$")).as_ref(), Ok(&text));
        assert_eq!(expand("${U:-$A}").as_ref(), Ok(&text), "a value is not interpolated again");
    }
    let lines = 1..=text.lines().count();
    for is_raw in [false, true] {
        for assignment in dotenv::parse(&text, &SourceLine::default(), is_raw).unwrap_or_default() {
            assert!(lines.contains(&assignment.source.line));
            drop(interpolate(&assignment.template.unwrap_or_default(), &[]));
        }
    }
}

shoal_fuzz::target!(seeds: SEEDS, |bytes| run(bytes));
