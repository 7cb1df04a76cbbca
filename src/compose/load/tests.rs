//! Tests of the loader, on real files.

use serde_json::json;

use super::interpolate::{Variables, interpolate};
use super::{Diagnostic, LoadOptions, Path, Project, load, load_text};

fn load_files(files: &[(&str, &str)], options: LoadOptions) -> Result<Project, Diagnostic> {
    let root = tempfile::tempdir().unwrap();
    let directory = root.path().join("My App");
    std::fs::create_dir_all(directory.join("sub")).unwrap();
    for (name, text) in files {
        std::fs::write(directory.join(name), text).unwrap();
    }
    load(&LoadOptions { current_directory: directory.join(&options.current_directory), ..options })
}

/// Loads a service `web` with `line` as line 4.
fn load_service(line: &str) -> Result<Project, Diagnostic> {
    load_text(&format!("services:\n  web:\n    image: nginx\n    {line}\n"), Path::new("/app"))
}

#[test]
fn interpolation_distinguishes_unset_from_empty() {
    let variables = Variables::from([("A".into(), "$E".into()), ("E".into(), String::new())]);
    for (template, expected) in [
        ("$A/${A} $$A $1 $", "$E/$E $A $1 $"),
        ("${E-x},${E:-x},${U-x},${E?x}", ",x,x,"),
        ("${E+x},${E:+x},${U+x}", "x,,"),
        ("${U:-${U:-{a}}}${A:-${U?unused}}", "{a}$E"),
    ] {
        assert_eq!(interpolate(template, &[&variables]).unwrap().text, expected);
    }
    for template in ["${", "${}", "${1}", "${A:}", "${Aé}", "${E:?}", &("${U-".repeat(40) + &"}".repeat(40))] {
        assert!(interpolate(template, &[&variables]).is_err(), "{template}");
    }
}

#[test]
fn short_syntax_becomes_canonical() {
    let port = json!({"host_ip": "::1", "published": "22", "target": 23, "protocol": "udp", "mode": "ingress"});
    let mount = json!({"type": "bind", "source": "/data", "target": "/srv", "read_only": true, "bind": {}});
    for (key, written, expected) in [
        ("environment", "{A: no, B: 22:22, C: True, D: }", json!({"A": "no", "B": "22:22", "C": "true", "D": null})),
        ("labels", "{a: own, <<: [{a: 1, b: 1}, {b: 2}]}", json!({"a": "own", "b": "1"})),
        ("command", r#"sh -c 'a; b' "" c\ d"#, json!(["sh", "-c", "a; b", "", "c d"])),
        ("ports", "['[::1]:22:23/udp']", json!([port])),
        ("volumes", "['../data:/srv/:ro']", json!([mount])),
        ("healthcheck", "{test: ls, interval: 90s}", json!({"test": ["CMD-SHELL", "ls"], "interval": "1m30s"})),
        ("build", "api", json!({"context": "/app/api", "dockerfile": "Dockerfile"})),
        ("mem_limit", "1.5k", json!("1536")),
        ("scale", "${COUNT:-0}", json!(0)),
    ] {
        assert_eq!(load_service(&format!("{key}: {written}")).unwrap().model["services"]["web"][key], expected);
    }
}

#[test]
fn errors_name_the_file_and_line() {
    for (line, expected) in [
        ("port: 80", "services.web.port: unknown key"),
        ("image: redis", "already defined on line 3"),
        ("ports: ['80:70000']", "up to 65535"),
        ("ports: [{target: 80, host_ip: ''}]", "an IP address"),
        ("volumes: ['$DIR:/data']", "variable DIR is not set"),
        ("user: ${ID:?see README}", "ID has no value: see README"),
        ("volumes: ['data:/data']", "undefined volume"),
        ("links: [db]", "undefined service"),
        ("depends_on: [web]", "dependency cycle: web -> web"),
        ("extends: web", "extends cycle"),
        ("env_file: missing.env", "failed to read"),
    ] {
        let error = load_service(line).unwrap_err().to_string();
        assert!(error.starts_with("compose.yaml:4: ") && error.contains(expected), "{error}");
    }
}

#[test]
fn dropped_text_causes_a_warning() {
    for (line, unset) in [("user: $ID", 1), ("command: a && b", 0), ("user: !root a", 0)] {
        let project = load_service(line).unwrap();
        assert_eq!((project.warnings[0].source.line, project.unset_variables.len()), (4, unset));
    }
}

#[test]
fn env_files_load_as_editors_save_them() {
    let env =
        "\u{FEFF}# note\r\nexport\tA = one # note\r\nB='$A'\r\n\tC=\"$A\\t\\$\r\n\\\"\" # note\r\nD=file\r\nE=file";
    let compose = "\u{FEFF}services:\r\n  web: {image: $A-$D, env_file: .env, environment: [E=own]}";
    let options = LoadOptions { environment: [("D".into(), "shell".into())].into(), ..LoadOptions::default() };
    let project = load_files(&[(".env", env), ("compose.yaml", compose)], options).unwrap();
    let web = &project.model["services"]["web"];
    assert_eq!(web["image"], "one-shell");
    assert_eq!(web["environment"], json!({"A": "one", "B": "$A", "C": "one\t$\n\"", "D": "file", "E": "own"}));
    assert_eq!(project.locate(&["services", "web", "environment", "D"]).to_string(), ".env:6");
    assert_eq!(load_text(&project.config().to_string(), &project.directory).unwrap().model, project.model);
}

#[test]
fn override_file_in_a_parent_directory_is_merged() {
    let base = "services: {web: {image: a, command: a, dns: [a, b], expose: [1], ports: [80], labels: [a=1]}}";
    let over = "services: {web: {command: b, dns: [b, c], expose: !override [2], ports: !reset [], labels: {b: 2}}}";
    let options = LoadOptions { current_directory: "sub".into(), ..LoadOptions::default() };
    let project = load_files(&[("compose.yml", base), ("compose.override.yml", over)], options).unwrap();
    let expected = json!({
        "image": "a", "command": ["b"], "entrypoint": null, "dns": ["a", "b", "c"], "expose": ["2"],
        "labels": {"a": "1", "b": "2"}, "networks": {"default": null},
    });
    assert_eq!((project.name.as_str(), &project.model["services"]["web"]), ("myapp", &expected));
}

#[test]
fn variables_select_files_name_and_profiles() {
    let files = [
        (".env", "COMPOSE_FILE=a.yml:b.yml\nCOMPOSE_PROJECT_NAME=shop\nCOMPOSE_PROFILES=a"),
        ("a.yml", "name: other\nservices: {a: {image: a, profiles: [a]}}"),
        ("b.yml", "services: {b: {image: b, profiles: [b]}, c: {image: c, profiles: [c]}}"),
    ];
    let project = load_files(&files, LoadOptions { services: vec!["c".into()], ..LoadOptions::default() }).unwrap();
    assert_eq!(project.name, "shop");
    assert_eq!(project.disabled_services, ["b"]);
}

#[test]
fn include_and_extends_use_the_other_directory() {
    let files = [
        ("compose.yaml", "include: [sub/db.yml]\nservices: {web: {extends: {file: sub/db.yml, service: db}}}"),
        ("sub/db.yml", "services: {db: {image: '${TAG:-outer}', build: .}}"),
        ("sub/.env", "TAG=inner"),
    ];
    let project = load_files(&files, LoadOptions::default()).unwrap();
    for (name, image) in [("db", "inner"), ("web", "outer")] {
        assert_eq!(project.model["services"][name]["image"], image);
        assert_eq!(project.model["services"][name]["build"]["context"], json!(project.directory.join("sub")));
    }
}

#[test]
fn expansion_is_limited() {
    let aliases = format!("x-a: &a {}\nx-b: [{}]", "a".repeat(1 << 16), "*a, ".repeat(1100));
    for (name, text, expected) in [
        ("compose.yaml", aliases.as_str(), "expands to more than 64 MiB"),
        ("compose.yaml", "include: [compose.yaml]", "include cycle"),
        (".env", &"A=x$A$A\n".repeat(30), "larger than 4 MiB"),
    ] {
        let error = load_files(&[(name, text)], LoadOptions::default()).unwrap_err();
        assert!(error.message.contains(expected), "{error}");
    }
}
