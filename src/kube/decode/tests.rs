//! What bodies decode to, and which are refused.

use serde_json::json;

use super::{Format, Limits, decode, duplicate_yaml_key, read_stream};

fn message(body: &str, format: Format) -> String {
    let error = decode(body.as_bytes(), format, Limits::REQUEST).unwrap_err();
    assert_eq!(error.code, 400);
    error.message
}

#[test]
fn json_and_yaml_of_the_same_object_decode_to_the_same_value() {
    let expect = json!({ "kind": "Pod", "spec": { "n": 3, "f": 1.5, "on": true, "none": null, "list": [1, -2, "x"] } });
    let yaml = "kind: Pod\nspec:\n  'n': 3\n  f: 1.5\n  'on': yes\n  none: ~\n  list: [1, -2, x]\n";
    for (body, format) in [(expect.to_string(), Format::Json), (yaml.to_owned(), Format::Yaml)] {
        let decoded = decode(body.as_bytes(), format, Limits::REQUEST).unwrap();
        assert_eq!((decoded.value, decoded.duplicates), (expect.clone(), Vec::<String>::new()));
    }
}

#[test]
fn yaml_scalars_mean_what_kubectl_takes_them_for() {
    let yaml = "mode: 0644\nquoted: '0644'\nbool: off\nport: \"80\"\ntime: 12:30\nversion: 1.10\nbig: 12345678901\n80: x\ntrue: x\nbase: &b {a: 1}\nmerged:\n  <<: *b\n  c: 2\n";
    let value = decode(yaml.as_bytes(), Format::Yaml, Limits::REQUEST).unwrap().value;
    let expect = json!({ "mode": 420, "quoted": "0644", "bool": false, "port": "80", "time": "12:30", "version": 1.1,
        "big": 12_345_678_901_u64, "80": "x", "true": "x", "base": { "a": 1 }, "merged": { "a": 1, "c": 2 } });
    assert_eq!(value, expect);
}

#[test]
fn every_duplicate_key_is_found_with_its_path_and_the_last_value_wins() {
    let json = r#"{"a":1,"spec":{"containers":[{"name":"x"},{"image":"i","image":"j","image":"k"}]},"a":2}"#;
    let yaml = "a: 1\nspec:\n  containers:\n  - name: x\n  - image: i\n    image: j\n    image: k\na: 2\n";
    for (body, format) in [(json, Format::Json), (yaml, Format::Yaml)] {
        let decoded = decode(body.as_bytes(), format, Limits::REQUEST).unwrap();
        assert_eq!(decoded.duplicates, ["spec.containers[1].image", "a"]);
        assert_eq!(decoded.value, json!({ "a": 2, "spec": { "containers": [{ "name": "x" }, { "image": "k" }] } }));
    }
}

#[test]
fn a_body_that_cannot_be_read_says_where() {
    for (body, expect) in [
        ("", "json parse error: EOF while parsing a value at line 1 column 0"),
        ("{\n  \"a\": trx\n}", "expected ident at line 2 column 10"),
        ("{}\n{}", "trailing characters at line 2 column 1"),
    ] {
        assert!(message(body, Format::Json).ends_with(expect), "{body}: {}", message(body, Format::Json));
    }
    for (body, expect) in [
        ("a: b: c\n", "yaml: line 1 column 5: "),
        ("a:\n  - b\n c: d\n", "yaml: line 3 column "),
        ("a: 1\n---\nb: 2\n", "yaml: line 3: a second document begins"),
        ("# first\n---\na: *nope\n", "yaml: line 3 column 4: "),
        ("a: .inf\n", "yaml: line 1 column 4: "),
    ] {
        let message = message(body, Format::Yaml);
        assert!(message.contains(expect), "{body}: {message}");
        assert!(!message.contains('\n') && !message.contains(" at line "), "{message}");
    }
}

#[test]
fn a_body_that_would_cost_too_much_is_refused() {
    let deep = |open: &str, close: &str, n: usize| open.repeat(n) + &close.repeat(n);
    assert!(decode(deep("[", "]", 100).as_bytes(), Format::Json, Limits::REQUEST).is_ok());
    for body in [deep("[", "]", 101), "[".repeat(3_000_000), "{\"a\":".repeat(600_000)] {
        assert!(message(&body, Format::Json).contains("exceeded max depth of 100 at "));
    }
    let as_deep = [deep("[", "]", 100), deep("{a: ", "}", 100), "- ".repeat(100) + "x", block(100)];
    assert!(as_deep.iter().all(|body| decode(body.as_bytes(), Format::Yaml, Limits::REQUEST).is_ok()));
    for body in [deep("{a: ", "}", 101), block(101), "[".repeat(100_000), "- ".repeat(100_000)] {
        message(&body, Format::Yaml);
    }
    assert!(message(&format!("[{}0]", "0,".repeat(600_000)), Format::Json).contains("more than 500000 values"));
    let bomb = "a: &a [x,x,x,x,x,x,x,x,x,x]\nb: &b [*a,*a,*a,*a,*a,*a,*a,*a,*a,*a]\nc: &c [*b,*b,*b,*b,*b,*b,*b,*b,*b,*b]\n\
        d: &d [*c,*c,*c,*c,*c,*c,*c,*c,*c,*c]\ne: &e [*d,*d,*d,*d,*d,*d,*d,*d,*d,*d]\nf: [*e,*e,*e,*e,*e,*e,*e,*e,*e,*e]\n";
    message(bomb, Format::Yaml);
    let large = decode(&vec![b' '; (3 << 20) + 1], Format::Json, Limits::REQUEST).unwrap_err();
    assert_eq!((large.code, large.message.as_str()), (413, "Request entity too large: limit is 3145728"));
}

/// Mappings inside each other, each on a line of its own.
fn block(levels: usize) -> String {
    (0..levels).map(|level| format!("{}a:\n", " ".repeat(level))).collect()
}

/// Messages are nested half as deep as the JSON that they stand for, and some hold whole JSON documents.
#[test]
fn protobuf_gives_nothing_deeper_than_other_bodies() {
    let varint = |mut number: usize| {
        let mut out = Vec::new();
        while number > 127 {
            out.push(u8::try_from(number & 127).unwrap() | 128);
            number >>= 7;
        }
        out.push(u8::try_from(number).unwrap());
        out
    };
    let field = |number: usize, bytes: &[u8]| [&varint(number << 3 | 2), &varint(bytes.len()), bytes].concat();
    let body = |levels: usize| {
        let json = "{\"a\":".repeat(levels) + "1" + &"}".repeat(levels);
        // ConfigMap.metadata.managedFields[].fieldsV1.Raw
        let map = field(1, &field(17, &field(7, &field(1, json.as_bytes()))));
        let meta = [field(1, b"v1"), field(2, b"ConfigMap")].concat();
        [b"k8s\0".to_vec(), field(1, &meta), field(2, &map)].concat()
    };
    let levels = |levels| decode(&body(levels), Format::Protobuf, Limits::REQUEST).map(|decoded| decoded.value);
    assert!(levels(90).unwrap().pointer("/metadata/managedFields/0/fieldsV1/a/a").is_some());
    assert!(levels(110).unwrap_err().message.contains("exceeded max depth of 100"));
    // The protobuf reader itself counts embedded JSON, before it builds any value.
    let within = |max_nodes| crate::protobuf::decode(&body(50), Limits { max_nodes, ..Limits::REQUEST });
    assert_eq!(within(112).unwrap(), levels(50).unwrap());
    assert!(within(100).unwrap_err().message.ends_with("too many values: more than 100 values"));
}

#[test]
fn a_stream_is_cut_into_documents_that_know_their_lines() {
    let stream = "# only a comment\n---\na: 1\n---# second\nb: |\n  ---x\n---\n\n--- {c: 3}\n---\nnull\n...\n\
        {\"d\": 4.0}{\"e\": \"\\/\"}\nf: 6\n\u{FEFF}---\n\u{FEFF}g: 7";
    let documents = read_stream(stream, Limits::REQUEST).unwrap();
    let found: Vec<_> = documents.iter().map(|document| format!("{} {}", document.line, document.value)).collect();
    let expected = r#"3 {"a":1} 5 {"b":"---x\n"} 9 {"c":3} 13 {"d":4} 13 {"e":"/"} 14 {"f":6} 16 {"g":7}"#;
    assert_eq!(found.join(" "), expected);
    let error = read_stream("a: 1\n---\nb: 2\nc: *x\n", Limits::REQUEST).unwrap_err();
    assert_eq!((error.line, error.column), (4, 4));
    let error = read_stream("{}\nnull\n{\"a\": 1},\n{}", Limits::REQUEST).unwrap_err();
    assert_eq!((error.line, error.column), (3, 9));
}

fn yaml_value(text: &str) -> serde_json::Value {
    decode(format!("k: {text}").as_bytes(), Format::Yaml, Limits::REQUEST).expect(text).value["k"].take()
}

/// The expected values are those of kubectl 1.34.
#[test]
fn yaml_values_resolve_as_in_kubectl() {
    for (text, expected) in [
        ("[nULL, tRUE, Null, Y, oN, '~', =, <<]", json!(["nULL", "tRUE", null, true, "oN", "~", "=", "<<"])),
        ("[1234e567, 1e3, 2.0, 08, 1_000, .5, -0.0, 1.]", json!(["1234e567", 1000, 2, 8, 1000, 0.5, 0, 1])),
        (
            "[0x1F, -0o17, 0b11, +1, 0x, 1:30, +inf, 2024-01-02]",
            json!([31, -15, 3, 1, "0x", "1:30", "+inf", "2024-01-02"]),
        ),
        ("[!!binary aGk=, !!str 1, !!int '1', !!float 1, !other 1, ! 1]", json!(["hi", "1", 1, 1, "1", "1"])),
        ("{1.50: a, 1e7: b, 0x10: c, off: d}", json!({ "1.5": "a", "1e+07": "b", "16": "c", "false": "d" })),
        ("{a: 1, <<: {a: 2, b: 2}, b: 3}", json!({ "a": 2, "b": 3 })),
        ("{<<: [{a: 1}, {a: 2, b: 2}], '<<': c}", json!({ "a": 1, "b": 2, "<<": "c" })),
        ("\"v\"# comment", json!("v")),
        ("'{\n  \"a\": 1\n}'", json!("{ \"a\": 1 }")),
        (r#"["it\'s", "\\'", 'a\', b\'c]"#, json!(["it's", "\\'", "a\\", "b\\'c"])),
        ("[1000:, {a: b:}, 'c:,', \"d !, e\"# comment\n]", json!(["1000:", { "a": "b:" }, "c:,", "d !, e"])),
        ("['\u{FDD0}', ':,']", json!(["\u{FDD0}", ":,"])),
        ("[\n1,\n]", json!([1])),
        ("|\n  no newline at the end", json!("no newline at the end\n")),
    ] {
        assert_eq!(yaml_value(text), expected, "{text}");
    }
}

#[test]
fn yaml_1_2_syntax_that_kubectl_rejects_is_accepted() {
    assert_eq!(yaml_value("[&a.b 1, *a.b]"), json!([1, 1]));
    assert_eq!(yaml_value("{a:, b: 1}"), json!({ "a": null, "b": 1 }));
    assert_eq!(yaml_value("{<<: , b: 1}"), json!({ "b": 1 }));
    assert_eq!(yaml_value("[!!str, a]"), json!(["", "a"]));
}

#[test]
fn yaml_bodies_can_be_utf16_and_invalid_bytes_name_their_line() {
    let utf16: Vec<u8> = "\u{FEFF}# c\r\n---\r\na: 1\r\na: 2\r\n".encode_utf16().flat_map(u16::to_be_bytes).collect();
    assert_eq!(decode(&utf16, Format::Yaml, Limits::REQUEST).unwrap().value, json!({ "a": 2 }));
    assert_eq!(duplicate_yaml_key(&utf16, Limits::REQUEST).unwrap(), "line 4: key \"a\" already set in map");
    let error = decode(b"# \xfc\na: \xfc\n", Format::Yaml, Limits::REQUEST).unwrap_err();
    assert!(error.message.contains("line 2: byte 0xFC is not valid UTF-8"), "{}", error.message);
}

#[test]
fn aliases_cannot_exceed_the_limits() {
    let chain = |link: &str| -> String {
        let links =
            (1..200).map(|level| format!("a{level}: &a{level} {}\n", link.replace('*', &format!("*a{}", level - 1))));
        "a0: &a0 {}\n".to_owned() + &links.collect::<String>()
    };
    for (body, expected) in [
        (format!("a: &a {}\nb: [{}]", "x".repeat(100_000), "*a, ".repeat(40)), "more than 3145728 bytes"),
        (chain("[*]"), "exceeded max depth of 100"),
        (chain("{<<: *}"), "exceeded max depth of 100"),
        (chain("{<<: [*, *]}"), "more than 500000 values"),
        ("a: &a [*a]".to_owned(), "an alias refers to the value that contains it"),
    ] {
        let message = message(&body, Format::Yaml);
        assert!(message.contains(expected), "{message}");
    }
    let limits = Limits { max_nodes: 20, ..Limits::REQUEST };
    assert!(read_stream(&"a: [1, 2]\n---\n".repeat(4), limits).is_ok());
    assert!(read_stream(&"a: [1, 2]\n---\n".repeat(5), limits).is_err());
}

/// Bodies that are nearly right, changed at random places: each is read or refused, none ends the process.
#[test]
fn no_mangled_body_makes_a_reader_panic() {
    let seeds = [
        "a: &x [1, 2]\nb: *x\n<<: {c: |\n  d\n}\n- 'q'\n\"e\": >-\n  f\n? g\n: h\n!!binary i: 0o7\n",
        "{\"a\":[1,-2.5e3,\"\\u00e9\",null],\"b\":{\"c\":true}}",
    ];
    let alphabet = b"{}[]:,-?&*!|>'\"%@`#\n \t0aA~<=.\\\xff\xc3\x00";
    let mut state: u64 = 99;
    let mut draw = |n: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(state >> 33).unwrap() % n
    };
    for _ in 0..4_000 {
        let mut body = seeds[draw(2)].as_bytes().to_vec();
        for _ in 0..=draw(6) {
            let (at, byte) = (draw(body.len()), alphabet[draw(alphabet.len())]);
            if draw(2) == 0 { body.insert(at, byte) } else { body[at] = byte }
        }
        for format in [Format::Yaml, Format::Json] {
            if let Err(error) = decode(&body, format, Limits::REQUEST) {
                assert_eq!(error.code, 400);
            }
        }
    }
}

#[test]
fn values_are_counted_exactly_before_they_are_built() {
    for (body, format) in [
        (r#"[{"a":0},{"a":0},{"a":0}]"#, Format::Json),
        ("[{a: 0}, {a: 0}, {a: 0}]", Format::Yaml),
        ("[&x {a: 0}, *x, *x]", Format::Yaml),
    ] {
        let within = |max_nodes| decode(body.as_bytes(), format, Limits { max_nodes, ..Limits::REQUEST });
        assert_eq!(within(10).unwrap().value, json!([{ "a": 0 }, { "a": 0 }, { "a": 0 }]));
        assert!(within(9).unwrap_err().message.contains("more than 9 values"), "{body}");
    }
}

#[test]
fn paths_of_duplicates_abbreviate_long_keys() {
    let body = format!(r#"[{{"{}":{{"a":1,"a":2}}}}]"#, "k".repeat(1000));
    for format in [Format::Json, Format::Yaml] {
        let decoded = decode(body.as_bytes(), format, Limits::REQUEST).unwrap();
        assert_eq!(decoded.duplicates, [format!("[0].{}....a", "k".repeat(512))]);
    }
}

#[test]
fn yaml_tag_directives_are_never_processed() {
    for end in ['\u{85}', '\u{2028}', '\u{2029}'] {
        let body = format!("{end}%TAG !a! prefix{end}---{end}a: !a!b c\n");
        assert!(message(&body, Format::Yaml).contains("directive name"), "{body}");
    }
    assert!(message("a: 'b'\n%TAG !a! c\n%TAG !a! c\n", Format::Yaml).contains("directive name"));
    assert_eq!(yaml_value("[a%TAG, '%TAG', \"a\n%TAG\"]"), json!(["a%TAG", "%TAG", "a %TAG"]));
}

#[test]
fn floats_keep_their_value() {
    let spread = (1..2000).map(|index| f64::from(index).sqrt() + 0.1);
    let floats: Vec<f64> = spread.chain([9.200_864_349_327_219, 5e-324, f64::MAX]).collect();
    let expected = json!({ "a": floats });
    for (body, format) in [
        (expected.to_string(), Format::Json),
        // A duplicate key selects the other JSON reader.
        (format!(r#"{{"a":0,"a":{}}}"#, expected["a"]), Format::Json),
        (expected.to_string(), Format::Yaml),
        (serde_saphyr::to_string(&expected).unwrap(), Format::Yaml),
    ] {
        assert_eq!(decode(body.as_bytes(), format, Limits::REQUEST).unwrap().value, expected);
    }
}
