//! Estimates for bounded and unbounded schemas.

use serde_json::json;

use super::estimate;
use crate::Env;
use crate::schema::declare;

#[test]
fn estimates_follow_the_schema() {
    let short = json!({"type": "string", "maxLength": 10});
    let schema = json!({"type": "object", "properties": {
        "n": {"type": "integer"},
        "short": short,
        "long": {"type": "string"},
        "choice": {"type": "string", "enum": ["a", "exactly twenty bytes"]},
        "names": {"type": "array", "maxItems": 5, "items": short},
        "numbers": {"type": "array", "items": {"type": "integer"}},
        "labels": {"type": "object", "maxProperties": 3, "additionalProperties": short},
    }});
    let root = declare(&schema, "T", false).unwrap();
    let env = Env::new().variable("self", root.cel_type.clone());
    for (source, expected) in [
        ("true", 0),
        ("has(self.n)", 1),
        ("self.n > 1 ? self.n : 0", 5),
        ("self.short == self.long", 8),
        ("self.choice.contains('a')", 4),
        ("self.long.matches('^a+$')", 314_575),
        ("self.short in self.names", 9),
        ("self.names.all(a, a.lowerAscii() == 'a')", 48),
        ("self.names.isSorted()", 27),
        ("self.names.join('-')", 23),
        ("self.labels.all(k, self.labels[k].contains('a'))", 36),
        ("self.numbers.all(a, a > 0)", 7_864_318),
        ("self.numbers.exists(a, self.numbers.exists(b, a > b))", 17_317_297_127_427),
        ("sets.contains(self.names, ['a'])", 18),
    ] {
        let checked = env.check(source).unwrap();
        assert_eq!(estimate(&checked.ast, &checked.checked, Some(&root)), expected, "{source}");
    }
}
