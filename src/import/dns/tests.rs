//! CoreDNS directives and the entries that they become.

use super::*;
use crate::objects::ImportOptions;

/// Imports one file of `coredns-custom` from the node `old` to the node `new`. Returns the written lines and the warnings.
fn import(file: &str, content: &str, existing: Option<Value>) -> (String, String) {
    let own_key = object_key("configmaps", NAMESPACE, NAME);
    let custom = (object_key("configmaps", NAMESPACE, "coredns-custom"), json!({ "data": { file: content } }));
    let node = json!({ "status": { "addresses": [{ "address": "192.0.2.99" }] } });
    let source = ClusterObjects::from([custom.clone(), (object_key("nodes", "", "old"), node)]);
    let mut target = ClusterObjects::from([(object_key("nodes", "", "new"), json!({}))]);
    target.extend(existing.map(|data| (own_key.clone(), json!({ "data": data }))));
    let mut objects = ClusterObjects::from([custom]);
    let mut report = ImportReport::default();
    let options = ImportOptions::default();
    translate(&ImportContext { source: &source, target: &target, options: &options }, &mut objects, &mut report);
    let written = objects.remove(&own_key).unwrap_or_default();
    assert!(objects.is_empty());
    let lines = ["/data/hosts", "/data/rewrites", "/data/stubDomains"].map(|path| text(&written, path)).concat();
    (lines.trim_end().replace('\n', "; "), report.warnings.into_iter().map(|entry| entry.message).collect())
}

#[test]
fn coredns_overrides_are_translated() {
    for (content, expected) in [
        ("log # all queries", ""),
        ("rewrite name A.test. b.test", "a.test b.test"),
        ("rewrite stop name suffix .a.test .b.test answer auto", "*.a.test *.b.test"),
        ("rewrite name substring a.test b.test", "a.test b.test; *.a.test *.b.test"),
        ("rewrite stop {\n name regex (.*)\\.a\\.test\\.$ {1}.b.test\n answer name x y\n}", "*.a.test *.b.test"),
        (r"rewrite name regex ^(.*\.)?a\.test old", "a.test new; *.a.test new"),
        ("rewrite name exact a.test traefik.kube-system.svc.cluster.local", "a.test new"),
        (
            "template IN A a.test {\n answer \"{{ .Name }} 60 IN A 192.0.2.1\"\n}",
            "192.0.2.1 a.test; 192.0.2.1 *.a.test",
        ),
        ("forward . 192.0.2.53 [fd00::1]:54", ". 192.0.2.53:53 [fd00::1]:54"),
    ] {
        assert_eq!(import("a.override", content, None), (expected.to_owned(), String::new()), "{content}");
    }
}

#[test]
fn coredns_server_blocks_apply_only_to_their_zones() {
    for (content, expected) in [
        ("a.test:53 b.test {\n cache 30\n forward . 192.0.2.53\n}", "a.test 192.0.2.53:53; b.test 192.0.2.53:53"),
        ("a.test {\n hosts {\n 192.0.2.1 x.a.test x.b.test\n fallthrough\n }\n}", "192.0.2.1 x.a.test"),
        ("a.test {\n rewrite name regex .* b.test\n forward . 127.0.0.1\n}", "a.test b.test; *.a.test b.test"),
        ("\u{feff}a.test {\r\n log\r forward . 192.0.2.53\r}", "a.test 192.0.2.53:53"),
        ("a.test { forward . /etc/resolv.conf }", ""),
    ] {
        assert_eq!(import("a.server", content, None), (expected.to_owned(), String::new()), "{content}");
    }
}

#[test]
fn coredns_directives_without_an_equivalent_are_reported() {
    let nested = "a { ".repeat(100_000);
    for (content, expected, warning) in [
        ("log\nforward . tls://192.0.2.53", "", "line 2: this \"forward\""),
        ("forward . 192.0.2.53 {\n except a.test\n}", "", "\"forward\""),
        ("rewrite name regex (a|b).test c.test", "", "\"rewrite\""),
        ("template ANY AAAA {\n rcode NOERROR\n}", "", "\"template\""),
        ("rewrite name a.test b!", "", "not a DNS name"),
        ("rewrite name a.test b.test\nrewrite name a.test c.test", "a.test b.test", "already has a rewrite"),
        ("hosts { 192.0.2.99 a.test }", "192.0.2.99 a.test", "old cluster"),
        ("hosts {", "", "braces"),
        ("}", "", "braces"),
        (nested.as_str(), "", "braces"),
    ] {
        let (lines, warnings) = import("a.override", content, None);
        assert_eq!(lines, expected);
        assert!(warnings.contains(warning), "{warning}: {warnings}");
    }
}

#[test]
fn dns_entries_of_the_target_are_kept() {
    for (content, expected, is_conflict) in [
        ("hosts { 192.0.2.1 a.test }", "", false),
        ("hosts { 192.0.2.2 a.test b.test }", "192.0.2.1 a.test # NAS; 192.0.2.2 b.test", true),
        ("rewrite name a.test b.test", "", true),
    ] {
        let (lines, warnings) = import("a.override", content, Some(json!({ "hosts": "192.0.2.1 a.test # NAS" })));
        assert_eq!((lines.as_str(), warnings.contains("another entry")), (expected, is_conflict), "{content}");
    }
}

#[test]
fn node_hosts_keep_only_the_names_that_a_user_added() {
    let content = "192.0.2.99 old\n192.0.2.98 new\n192.0.2.7 nas.test\n";
    assert_eq!(import("NodeHosts", content, None), ("192.0.2.7 nas.test".to_owned(), String::new()));
}
