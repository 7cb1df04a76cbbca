//! Schemas and values, and what comes out.

/// Schema and value of `spec`, and the violations.
pub const FAULTS: &[(&str, &str, &[&str])] = &[
    (r#"{"type":"integer"}"#, "3", &[]),
    (r#"{"type":"integer"}"#, "3.0", &[]),
    (
        r#"{"type":"integer"}"#,
        r#""a""#,
        &[r#"spec: Invalid value: "string": spec in body must be of type integer: "string""#],
    ),
    (
        r#"{"type":"integer"}"#,
        "1.5",
        &[r#"spec: Invalid value: "number": spec in body must be of type integer: "number""#],
    ),
    (r#"{"type":"number"}"#, "3", &[]),
    (r#"{"type":"string"}"#, "null", &[r#"spec: Invalid value: "null": spec in body must be of type string: "null""#]),
    (r#"{"type":"string","nullable":true}"#, "null", &[]),
    (
        r#"{"x-kubernetes-int-or-string":true}"#,
        "true",
        &[r#"spec: Invalid value: "boolean": spec in body must be of type integer,string: "boolean""#],
    ),
    (
        r#"{"x-kubernetes-int-or-string":true,"anyOf":[{"type":"integer"},{"type":"string"}]}"#,
        "true",
        &[
            r#"spec: Invalid value: "boolean": spec in body must be of type integer,string: "boolean""#,
            r#"<nil>: Invalid value: "": "spec" must validate at least one schema (anyOf)"#,
            r#"spec: Invalid value: "boolean": spec in body must be of type integer: "boolean""#,
        ],
    ),
    (r#"{"x-kubernetes-preserve-unknown-fields":true}"#, r#"[1,"a"]"#, &[]),
    (
        r#"{"type":"object","required":["a","b"],"properties":{"a":{"type":"string"}}}"#,
        r#"{"a":""}"#,
        &["spec.b: Required value"],
    ),
    (
        r#"{"type":"object","properties":{"a":{"type":"array","items":{"type":"integer"}}}}"#,
        r#"{"a":[1,"b"]}"#,
        &[r#"spec.a[1]: Invalid value: "string": spec.a[1] in body must be of type integer: "string""#],
    ),
    (
        r#"{"type":"object","additionalProperties":{"type":"integer"}}"#,
        r#"{"a":"b"}"#,
        &[r#"spec.a: Invalid value: "string": spec.a in body must be of type integer: "string""#],
    ),
    (
        r#"{"type":"object","additionalProperties":false}"#,
        r#"{"a":1}"#,
        &[r#"spec: Invalid value: "a": spec.a in body is a forbidden property"#],
    ),
    (
        r#"{"type":"string","enum":["a","b"]}"#,
        r#""c""#,
        &[r#"spec: Unsupported value: "c": supported values: "a", "b""#],
    ),
    (r#"{"type":"integer","enum":[1,2]}"#, "3", &[r#"spec: Unsupported value: 3: supported values: "1", "2""#]),
    (r#"{"type":"number","enum":[1,2]}"#, "1.0", &[]),
    (
        r#"{"type":"integer","minimum":1}"#,
        "0",
        &["spec: Invalid value: 0: spec in body should be greater than or equal to 1"],
    ),
    (
        r#"{"type":"integer","minimum":1,"exclusiveMinimum":true}"#,
        "1",
        &["spec: Invalid value: 1: spec in body should be greater than 1"],
    ),
    (
        r#"{"type":"integer","maximum":2000000}"#,
        "2000001",
        &["spec: Invalid value: 2000001: spec in body should be less than or equal to 2000000"],
    ),
    (
        r#"{"type":"number","maximum":1.5,"exclusiveMaximum":true}"#,
        "1.5",
        &["spec: Invalid value: 1.5: spec in body should be less than 1.5"],
    ),
    (r#"{"type":"integer","multipleOf":5}"#, "7", &["spec: Invalid value: 7: spec in body should be a multiple of 5"]),
    (r#"{"type":"number","multipleOf":0.1}"#, "0.3", &[]),
    (
        r#"{"type":"integer","format":"int32"}"#,
        "3000000000",
        &[r#"<nil>: Invalid value: "": Checked value must be of type integer with format int32 in spec"#],
    ),
    (r#"{"type":"string","maxLength":2}"#, r#""abc""#, &["spec: Too long: may not be more than 2 bytes"]),
    (r#"{"type":"string","maxLength":2}"#, r#""äö""#, &[]),
    (
        r#"{"type":"string","minLength":2}"#,
        r#""a""#,
        &[r#"spec: Invalid value: "a": spec in body should be at least 2 chars long"#],
    ),
    (
        r#"{"type":"string","pattern":"^a+$"}"#,
        r#""b""#,
        &[r#"spec: Invalid value: "b": spec in body should match '^a+$'"#],
    ),
    (
        r#"{"type":"string","format":"date-time"}"#,
        r#""b""#,
        &[r#"spec: Invalid value: "b": spec in body must be of type date-time: "b""#],
    ),
    (
        r#"{"type":"string","format":"date"}"#,
        "5",
        &[r#"spec: Invalid value: "int64": spec in body must be of type date: "int64""#],
    ),
    (r#"{"type":"string","format":"made-up"}"#, r#""b""#, &[]),
    (
        r#"{"type":"array","minItems":1,"items":{"type":"string"}}"#,
        "[]",
        &["spec: Invalid value: 0: spec in body should have at least 1 items"],
    ),
    (
        r#"{"type":"array","maxItems":1,"items":{"type":"string"}}"#,
        r#"["a","b"]"#,
        &["spec: Too many: 2: must have at most 1 item"],
    ),
    (
        r#"{"type":"object","minProperties":1}"#,
        "{}",
        &["spec: Invalid value: 0: spec in body should have at least 1 properties"],
    ),
    (
        r#"{"type":"object","maxProperties":2,"additionalProperties":{"type":"integer"}}"#,
        r#"{"a":1,"b":2,"c":3}"#,
        &["spec: Too many: 3: must have at most 2 items"],
    ),
    (
        r#"{"type":"string","allOf":[{"minLength":2},{"pattern":"^a"}]}"#,
        r#""b""#,
        &[
            r#"spec: Invalid value: "b": spec in body should be at least 2 chars long"#,
            r#"spec: Invalid value: "b": spec in body should match '^a'"#,
            r#"<nil>: Invalid value: "": "spec" must validate all the schemas (allOf). None validated"#,
        ],
    ),
    (
        r#"{"type":"object","properties":{"a":{"type":"string"},"b":{"type":"string"}},"oneOf":[{"required":["a"]},{"required":["b"]}]}"#,
        r#"{"a":"","b":""}"#,
        &[
            r#"<nil>: Invalid value: "": "spec" must validate one and only one schema (oneOf). Found 2 valid alternatives"#,
        ],
    ),
    (
        r#"{"type":"object","properties":{"a":{"type":"string"},"b":{"type":"string"}},"oneOf":[{"required":["a"]},{"required":["b"]}]}"#,
        "{}",
        &[
            r#"<nil>: Invalid value: "": "spec" must validate one and only one schema (oneOf). Found none valid"#,
            "spec.a: Required value",
        ],
    ),
    (
        r#"{"type":"string","not":{"enum":["a"]}}"#,
        r#""a""#,
        &[r#"<nil>: Invalid value: "": "spec" must not validate the schema (not)"#],
    ),
    (
        r#"{"type":"array","x-kubernetes-list-type":"set","items":{"type":"string"}}"#,
        r#"["a","b","a","a"]"#,
        &[r#"spec[2]: Duplicate value: "a""#],
    ),
    (
        r#"{"type":"array","x-kubernetes-list-type":"map","x-kubernetes-list-map-keys":["a"],"items":{"type":"object","required":["a"],"properties":{"a":{"type":"string"},"b":{"type":"string"}}}}"#,
        r#"[{"a":"x","b":"1"},{"a":"x","b":"2"}]"#,
        &[r#"spec[1]: Duplicate value: {"a":"x"}"#],
    ),
    (
        r#"{"type":"object","x-kubernetes-embedded-resource":true,"x-kubernetes-preserve-unknown-fields":true}"#,
        r#"{"apiVersion":"a/b/c","metadata":1}"#,
        &[
            r#"spec.apiVersion: Invalid value: "a/b/c": unexpected GroupVersion string: a/b/c"#,
            "spec.kind: Required value",
            "spec.metadata: Invalid value: 1: must be an object",
        ],
    ),
];

/// Schemas, and why they are refused.
pub const RULES: &[(&str, &[&str])] = &[
    (r#"{"type":"object"}"#, &[]),
    ("{}", &["s.type: Required value: must not be empty at the root"]),
    (r#"{"x-kubernetes-preserve-unknown-fields":true}"#, &[]),
    (r#"{"type":"string"}"#, &[r#"s.type: Invalid value: "string": must be object at the root"#]),
    (
        r#"{"type":"object","additionalProperties":{"type":"string"}}"#,
        &["s.additionalProperties: Forbidden: must not be used at the root"],
    ),
    (r#"{"type":"object","nullable":true}"#, &["s.nullable: Forbidden: nullable cannot be true at the root"]),
    (
        r#"{"type":"object","properties":{"a":{},"b":{"type":"array","items":{}},"c":{"type":"array"}}}"#,
        &[
            "s.properties[a].type: Required value: must not be empty for specified object fields",
            "s.properties[b].items.type: Required value: must not be empty for specified array items",
            "s.properties[c].items: Required value: must be specified",
        ],
    ),
    (
        r#"{"type":"object","properties":{"a":{"type":"text"}}}"#,
        &[
            r#"s.properties[a].type: Unsupported value: "text": supported values: "array", "boolean", "integer", "number", "object", "string""#,
        ],
    ),
    (
        r##"{"type":"object","properties":{"a":{"type":"string","$ref":"#/a"}},"definitions":{"a":{}}}"##,
        &[
            "s.properties[a].$ref: Forbidden: $ref is not supported",
            "s.definitions: Forbidden: definitions is not supported",
        ],
    ),
    (
        r#"{"type":"object","properties":{"a":{"type":"array","uniqueItems":true,"items":[{"type":"string"}]}}}"#,
        &[
            "s.properties[a].items: Forbidden: items must be a schema object and not an array",
            "s.properties[a].uniqueItems: Forbidden: uniqueItems cannot be set to true since the runtime complexity becomes quadratic",
        ],
    ),
    (
        r#"{"type":"object","properties":{"a":{"type":"object","properties":{"b":{"type":"string"}},"additionalProperties":false}}}"#,
        &["s.properties[a].additionalProperties: Forbidden: additionalProperties and properties are mutual exclusive"],
    ),
    (
        r#"{"type":"object","properties":{"a":{"type":"string","anyOf":[{"type":"string","default":"a","nullable":true}]}}}"#,
        &[
            "s.properties[a].anyOf[0].type: Forbidden: must be empty to be structural",
            "s.properties[a].anyOf[0].nullable: Forbidden: must be false to be structural",
            "s.properties[a].anyOf[0].default: Forbidden: must be undefined to be structural",
        ],
    ),
    (
        r#"{"type":"object","properties":{"a":{"x-kubernetes-int-or-string":true,"allOf":[{"anyOf":[{"type":"integer"},{"type":"string"}]},{"anyOf":[{"type":"integer"},{"type":"string"}]}]}}}"#,
        &[
            "s.properties[a].allOf[1].anyOf[0].type: Forbidden: must be empty to be structural",
            "s.properties[a].allOf[1].anyOf[1].type: Forbidden: must be empty to be structural",
        ],
    ),
    (
        r#"{"type":"object","not":{"properties":{"a":{"minimum":1}}}}"#,
        &["s.properties[a]: Required value: because it is defined in s.not.properties[a]"],
    ),
    (
        r#"{"type":"object","properties":{"metadata":{"type":"object","properties":{"name":{"type":"string","maxLength":5}}}}}"#,
        &[],
    ),
    (
        r#"{"type":"object","properties":{"metadata":{"type":"object","properties":{"labels":{"type":"object"}}},"kind":{"type":"integer"}}}"#,
        &[
            r#"s.properties[kind].type: Invalid value: "integer": must be string"#,
            "s.properties[metadata]: Forbidden: must not specify anything other than name and generateName, but metadata is implicitly specified",
        ],
    ),
    (
        r#"{"type":"object","properties":{"metadata":{"type":"object","default":{}}}}"#,
        &["s.properties[metadata].default: Forbidden: must not be set in top-level metadata"],
    ),
    (
        r#"{"type":"object","properties":{"a":{"x-kubernetes-embedded-resource":true}}}"#,
        &[
            "s.properties[a].type: Required value: must be object if x-kubernetes-embedded-resource is true",
            "s.properties[a].properties: Required value: must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields",
        ],
    ),
    (
        r#"{"type":"object","properties":{"a":{"type":"string","pattern":"(?=a)"}}}"#,
        &[
            r#"s.properties[a].pattern: Invalid value: "(?=a)": must be a valid regular expression, but isn't: error parsing regexp: look-around, including look-ahead and look-behind, is not supported"#,
        ],
    ),
    (
        r#"{"type":"object","properties":{"a":{"type":"integer","default":"b"},"b":{"type":"object","default":{"c":1}}}}"#,
        &[
            r#"s.properties[a].default: Invalid value: "string":  in body must be of type integer: "string""#,
            r#"s.properties[b].default: Invalid value: {"c":1}: must not have unknown fields"#,
        ],
    ),
    (
        r#"{"type":"object","properties":{"a":{"type":"string","x-kubernetes-list-type":"bag"}}}"#,
        &[
            r#"s.properties[a].type: Invalid value: "string": must be array if x-kubernetes-list-type is specified"#,
            r#"s.properties[a].x-kubernetes-list-type: Unsupported value: "bag": supported values: "atomic", "set", "map""#,
        ],
    ),
    (
        r#"{"type":"object","properties":{"a":{"type":"array","x-kubernetes-list-type":"map","x-kubernetes-list-map-keys":["k","x"],"items":{"type":"object","properties":{"k":{"type":"string"}}}}}}"#,
        &[
            "s.properties[a].items.properties[k].default: Required value: this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property",
            r#"s.properties[a].x-kubernetes-list-map-keys: Invalid value: ["k","x"]: entries must all be names of item properties"#,
        ],
    ),
    (
        r#"{"type":"object","properties":{"a":{"type":"array","x-kubernetes-list-type":"set","items":{"type":"object"}}}}"#,
        &[
            "s.properties[a].items.x-kubernetes-map-type: Invalid value: null: must be atomic as item of a list with x-kubernetes-list-type=set",
        ],
    ),
    (
        r#"{"type":"object","properties":{"a":{"type":"string","maxLength":"5"}}}"#,
        &[r#"s.properties[a].maxLength: Invalid value: "5": must be an integer"#],
    ),
];

/// Schema and value of `spec`, what is left of it, and the paths of the rest.
pub const PRUNED: &[(&str, &str, &str, &[&str])] = &[
    (
        r#"{"type":"object","properties":{"a":{"type":"string"}}}"#,
        r#"{"a":"x","c":1,"b":{"d":1}}"#,
        r#"{"a":"x"}"#,
        &["spec.b", "spec.c"],
    ),
    (
        r#"{"type":"array","items":{"type":"object","properties":{"a":{"type":"string"}}}}"#,
        r#"[{"a":"x","bar":1}]"#,
        r#"[{"a":"x"}]"#,
        &["spec[0].bar"],
    ),
    (
        r#"{"type":"object","additionalProperties":{"type":"object","properties":{"a":{"type":"string"}}}}"#,
        r#"{"x":{"a":"","b":1}}"#,
        r#"{"x":{"a":""}}"#,
        &["spec.x.b"],
    ),
    (r#"{"type":"object","additionalProperties":true}"#, r#"{"x":{"a":""},"y":1}"#, r#"{"x":{},"y":1}"#, &["spec.x.a"]),
    (
        r#"{"type":"object","x-kubernetes-preserve-unknown-fields":true,"properties":{"a":{"type":"object"}}}"#,
        r#"{"x":{"y":1},"a":{"b":1}}"#,
        r#"{"x":{"y":1},"a":{}}"#,
        &["spec.a.b"],
    ),
    (
        r#"{"type":"object","x-kubernetes-embedded-resource":true,"properties":{"spec":{"type":"object"}}}"#,
        r#"{"kind":"B","apiVersion":"v1","metadata":{"name":"x"},"spec":{"a":1},"status":{}}"#,
        r#"{"kind":"B","apiVersion":"v1","metadata":{"name":"x"},"spec":{}}"#,
        &["spec.spec.a", "spec.status"],
    ),
];

/// Schema and value of `spec`, and what it becomes.
pub const DEFAULTS: &[(&str, &str, &str)] = &[
    (r#"{"type":"object","properties":{"a":{"type":"integer","default":1}}}"#, "{}", r#"{"a":1}"#),
    (r#"{"type":"object","properties":{"a":{"type":"integer","default":1}}}"#, r#"{"a":2}"#, r#"{"a":2}"#),
    (r#"{"type":"object","properties":{"a":{"type":"integer","default":1}}}"#, r#"{"a":null}"#, r#"{"a":1}"#),
    (
        r#"{"type":"object","properties":{"a":{"type":"integer","default":1,"nullable":true}}}"#,
        r#"{"a":null}"#,
        r#"{"a":null}"#,
    ),
    (r#"{"type":"object","properties":{"a":{"type":"integer"}}}"#, r#"{"a":null}"#, "{}"),
    (
        r#"{"type":"object","properties":{"a":{"type":"object","default":{},"properties":{"b":{"type":"string","default":"c"}}}}}"#,
        "{}",
        r#"{"a":{"b":"c"}}"#,
    ),
    (
        r#"{"type":"array","items":{"type":"object","properties":{"b":{"type":"string","default":"c"}}}}"#,
        "[{},null]",
        r#"[{"b":"c"},null]"#,
    ),
    (
        r#"{"type":"object","additionalProperties":{"type":"object","properties":{"b":{"type":"string","default":"c"}}}}"#,
        r#"{"x":{},"y":null}"#,
        r#"{"x":{"b":"c"}}"#,
    ),
];

/// Formats, with texts that have them and texts that do not.
pub const FORMATS: &[(&str, &[&str], &[&str])] = &[
    ("bsonobjectid", &["507f1f77bcf86cd799439011"], &["507f"]),
    ("byte", &["YQ==", "YWI=", "YWJj"], &["", "YQ", "Y===", "Y-Q="]),
    ("cidr", &["10.0.0.0/8", "2001:db8::/32"], &["10.0.0.0", "10.0.0.0/33", "::/129"]),
    ("creditcard", &["4111 1111 1111 1111", "378282246310005"], &["4111 1111 1111 1112", "1"]),
    ("date", &["2024-02-29"], &["2023-02-29", "2024-2-29", "2024-13-01"]),
    (
        "date-time",
        &["2024-02-29T12:00:00Z", "2024-02-29t12:00:00.5+01:00"],
        &["2024-02-29", "2024-02-29T24:00:00Z", "2024-02-29T12:00:00"],
    ),
    ("duration", &["1h30m", "22 ns", "5 days", "0", "1.5h"], &["", "5", "5 parsecs"]),
    ("email", &["a@b.c", "A <a@b>"], &["a", "a@", "a b@c"]),
    ("hexcolor", &["#fff", "00FF00"], &["#ffff", "red"]),
    ("hostname", &["example.com", "a", "a-b.example.com"], &["", "-a.b", "a..b", "a.b1", "a_b.com"]),
    ("ipv4", &["10.0.0.1", "010.0.0.1"], &["10.0.0", "10.0.0.256", "::1"]),
    ("ipv6", &["::1"], &["10.0.0.1", ":::"]),
    ("isbn", &["0-321-75104-3", "978-0321751041"], &["0321751044", "978-0321751042"]),
    ("mac", &["00:00:5e:00:53:01", "0000.5e00.5301"], &["00:00:5e:00:53", "0000-5e00-5301"]),
    ("rgbcolor", &["rgb(0, 10,255)"], &["rgb(0,0,256)", "rgb(0,0)", "rgb(00,0,0)"]),
    ("ssn", &["078-05-1120"], &["078-05-112"]),
    ("uri", &["https://example.com:80/a?b", "/a", "mailto:a@b"], &["", "a", "https://a b/", "https://a:b/", "/%zz"]),
    ("uuid", &["123e4567-e89b-12d3-a456-426614174000", "123E4567e89b12d3a456426614174000"], &["123e4567"]),
    ("uuid4", &["123e4567-e89b-42d3-a456-426614174000"], &["123e4567-e89b-12d3-a456-426614174000"]),
    ("k8s-short-name", &["a-b"], &["A", "a.b", "-a"]),
    ("k8s-long-name", &["a.b-c"], &["a..b"]),
];

/// Patterns, with a text that matches and one that does not.
pub const PATTERNS: &[(&str, &str, &str)] = &[
    (r"^\d+$", "12", "٣"),
    (r"^[\w-]+$", "a-b", "ä"),
    (r"^[^\s]+$", "a", "a b"),
    (r"^\$\{[a-z]+}$", "${a}", "a"),
    (r"^a{x}$", "a{x}", "a"),
    (r"^a{2,3}$", "aa", "a"),
    (r"^[[a]+$", "[a", "b"),
    (r"^[a&&b]+$", "a&b", "c"),
    (r"^[!--]$", ",", "."),
    (r"^[]a]$", "]", "b"),
    (r"^[[:alpha:]]+$", "ab", "1"),
    (r"\bfoo\b", "a foo", "afoo"),
    (r"^\Qa.b\E$", "a.b", "aab"),
    (r"^\p{Greek}\x{3b1}$", "αα", "aa"),
    (r"^a\u{0020}\U{0062}$", "a b", "ab"),
    (r"^[\p{L}\p{Z}\p{N}_.:/=+\-@]{1,128}$", "Größe 名前=٣", "a€"),
    (r"^\p{Lu}\p{L}{0,1000}$", "Ärger", "ärger"),
    (r"^(?i)straße-é$", "STRAßE-É", "straße-e"),
    (r"^[^\p{L}é-ü]{2}\x{10FFFF}$", "€1\u{10FFFF}", "€\u{f7}\u{10FFFF}"),
    (r"^(?:ä+)?$", "", "ö"),
    (r"^.{1,3}$", "äöü", "abcd"),
    (r"^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$", "10Mi", "x"),
];
