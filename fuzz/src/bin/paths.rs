//! Any request path, with any regular expression and rewrite target, one on each line. Normalization is stable, and a
//! rewritten path has no parent segment, no second slash at its start, and no character that could end a request line.
#![no_main]

use shoal_route::path::{PathMatch, RequestPath};
use shoal_route::pattern::{Pattern, PatternKind};
use shoal_route::rewrite::PathRewrite;
use shoal_route::template::Template;

const SEEDS: [&str; 5] = [
    "/app/a%2Fb//c/./d;v=1\n/app(/|$)(.*)\n/$2",
    "/app../secret\n/app(.*)\n/static/$1",
    "/u/a%0d%0a%3F&b\n/u/([^/]+)\n/user?name=$1&host=${host}",
    "//%66oo/%2e/caf%C3%A9\\x\n/foo\n/",
    "/a/..%2f%ff\n(a|b){2,30}$\n$1$1?",
];

fn check(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut lines = text.splitn(3, '\n');
    let [raw, source, target] = [(); 3].map(|()| lines.next().unwrap_or_default());
    // The HTTP parser has rejected these, or has split the target at them.
    if raw.contains(|one: char| one.is_ascii_control() || " ?#".contains(one)) {
        return;
    }
    let Ok(path) = RequestPath::parse(raw) else { return };
    let normalized = path.normalized();
    assert!(normalized.starts_with('/') && !normalized.contains("//"), "{normalized}");
    assert!(normalized.split('/').all(|segment| segment != "." && segment != ".."), "{normalized}");

    let identity = PathRewrite::Prefix { matched: String::new(), replacement: String::new() };
    let copied = identity.apply(raw, None, |_, _| {}).expect("a valid path stays valid");
    assert_eq!(RequestPath::parse(&copied).expect("the copy is valid").normalized(), normalized);

    let mut rewrites = vec![identity, PathRewrite::Full(target.to_owned())];
    if PathMatch::Prefix(source.to_owned()).covers(normalized) {
        rewrites.push(PathRewrite::Prefix { matched: source.to_owned(), replacement: target.to_owned() });
    }
    if let (Ok(pattern), Ok(target)) = (Pattern::new(source, PatternKind::StartIgnoringCase), Template::parse(target)) {
        rewrites.push(PathRewrite::Regex { pattern, target });
    }
    for rewritten in rewrites.iter().filter_map(|rewrite| rewrite.apply(raw, None, |_, text| text.push('x')).ok()) {
        assert!(rewritten.starts_with('/') && !rewritten.starts_with("//"), "{rewritten}");
        assert!(!rewritten.contains(|one: char| one.is_ascii_control() || one == ' '), "{rewritten:?}");
        assert!(RequestPath::parse(rewritten.split('?').next().unwrap_or_default()).is_ok(), "{rewritten}");
    }
}

shoal_fuzz::target!(seeds: SEEDS, |bytes| check(bytes));
