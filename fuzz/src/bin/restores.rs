//! Any record of a backup: what is stored of it can be read back.
#![no_main]

const SEEDS: [&[u8]; 2] = [
    br#" {"metadata":{"name":"b","namespace":"a","resourceVersion":"7","creationTimestamp":null}}"#,
    br#" {"metadata":{"name":"other"},"spec":{"containers":[{}]}}"#,
];

shoal_fuzz::target!(seeds: SEEDS, |bytes| shoal_registry::backup::fuzz(bytes));
