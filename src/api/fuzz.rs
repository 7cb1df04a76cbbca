//! Properties of the parsers of request heads and tokens, for the fuzz targets.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use crate::codec::negotiate;
use crate::credentials::oidc;
use crate::credentials::tokens::jwt;
use crate::credentials::tokens::keys::TokenKey;
use crate::request::deadline;
use crate::request::request_info::RequestInfo;
use crate::request::route::RequestTarget;
use shoal_kube::catalog::Catalog;
use shoal_kube::jsonpath::JsonPath;
use shoal_model::Timestamp;
use shoal_model::selector::{FieldSelector, LabelSelector};
use shoal_registry as registry;
use shoal_registry::options::{DeleteOptions, ListOptions, WatchOptions, WriteOptions};
use shoal_registry::query::Query;

/// Reads a text as a path, a query, an `Accept` header, a continue token, a selector and a field path.
///
/// # Panics
/// Where a refusal blames the server, a name could leave its directory, or a selector does not read back as it prints.
pub fn head(bytes: &[u8]) {
    let text = &*String::from_utf8_lossy(bytes);
    let info = RequestInfo::parse(&http::Method::GET, text, &Query::default());
    if let Some(target) = RequestTarget::resolve(Catalog::built_in(), &info) {
        for part in [target.namespace, target.name.unwrap_or_default()] {
            assert!(part != ".." && !part.contains(['/', '\0']), "{text:?}");
        }
    }
    let query = Query::parse(text);
    let refusals = [
        ListOptions::from_query(&query).err(),
        WatchOptions::from_query(&query).err(),
        WriteOptions::of_apply(&query).err(),
        DeleteOptions::read(&query, &Value::Null, &[]).err(),
        deadline::of(&query).err(),
        negotiate::accepted(text, true).err(),
        negotiate::content(text, true).err(),
        registry::decode_token(&URL_SAFE_NO_PAD.encode(bytes)).err(),
    ];
    refusals.iter().flatten().for_each(|status| assert!(status.code < 500, "{text:?}: {status}"));
    if let Ok(selector) = LabelSelector::parse(text) {
        assert_eq!(LabelSelector::parse(&selector.to_string()), Ok(selector), "{text:?}");
    }
    if let Ok(selector) = FieldSelector::parse(text) {
        assert!(FieldSelector::parse(&selector.to_string()).is_ok(), "{text:?}");
    }
    if let Ok(path) = JsonPath::parse(text) {
        path.find(&json!({ "a": [{ "b": 1 }, { "b": "c" }, null] }));
    }
}

/// Reads bytes as a token, and their lines as the parts of one. `KID` stands for the name of a key that is trusted.
///
/// # Panics
/// Where one is believed: nobody has signed it.
pub fn token(bytes: &[u8]) {
    static KEYS: LazyLock<Vec<TokenKey>> = LazyLock::new(|| TokenKey::generate(Timestamp(1)).into_iter().collect());
    let text = String::from_utf8_lossy(bytes).replace("KID", KEYS.first().map_or("", |key| &key.id));
    let parts: Vec<String> = text.split('\n').map(|part| URL_SAFE_NO_PAD.encode(part)).collect();
    for token in [parts.join("."), text] {
        assert!(jwt::read(&token, &KEYS).is_err(), "{token}");
        drop(oidc::claims(&token));
    }
}
