//! Any text as a path, query, `Accept` header, continue token, selector or field path: it is read or refused with 4xx.
#![no_main]

const SEEDS: [&str; 8] = [
    "/api/v1/namespaces/a/pods/b%3A80/proxy/../c",
    "labelSelector=a%3Db&limit=5&resourceVersion=7&resourceVersionMatch=Exact&timeout=1m3.5s",
    "watch=1&sendInitialEvents=true&timeoutSeconds=3&fieldManager=a&dryRun=All&gracePeriodSeconds=-1",
    "application/json;as=Table;v=v1;g=meta.k8s.io;q=0.5,*/*",
    r#"{"rv":7,"ns":"a","start":"b"}"#,
    "a=b,c notin (d,e),!f,g>3",
    r"spec.nodeName!=a\,b,metadata.name==c",
    ".a[?(@.b=='c')]..b[0:2]",
];

shoal_fuzz::target!(seeds: SEEDS, |bytes| shoal_api::fuzz::head(bytes));
