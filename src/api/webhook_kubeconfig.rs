//! The kubeconfig files of the audit, authentication and authorization webhooks, and a client for each.

use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use http::uri::Scheme;
use http::{Method, Request, Response, Uri};
use serde_json::Value;

use crate::client::{
    ClientError, ClientKeyPair, Destination, EndpointResolver, HttpsClient, ResponseLimits, ServerTrust, TlsSettings,
};
use shoal_kube::decode::{Limits, read_stream};
use shoal_kube::json::{at, is_true, list, text};
use shoal_store::Store;
use shoal_world::text_file;

const UNSUPPORTED_CLUSTER_FIELDS: [&str; 2] = ["proxy-url", "tls-server-name"];
const UNSUPPORTED_USER_FIELDS: [&str; 3] = ["exec", "auth-provider", "as"];
const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// The server and the credentials of a kubeconfig's current context. It has no `Debug`, because it holds a private key.
pub struct WebhookKubeconfig {
    server: Uri,
    /// `None` skips verification. Empty for the system trust store.
    ca_bundle: Option<Vec<u8>>,
    /// The client's certificate chain and key, in PEM.
    key_pair: Option<(Vec<u8>, Vec<u8>)>,
    authorization: Option<HeaderValue>,
}

/// Posts JSON to the server of a [`WebhookKubeconfig`].
pub struct KubeconfigClient {
    /// The error, which every request then returns, is one that [`WebhookKubeconfig::load`] could not foresee.
    https: Result<HttpsClient, String>,
    server: Uri,
    authorization: Option<HeaderValue>,
}

impl WebhookKubeconfig {
    /// Reads and checks a kubeconfig, and the files that it names.
    ///
    /// # Errors
    /// The cause, which quotes no credentials.
    pub fn load(path: &Path) -> Result<Self, String> {
        let content = text_file::read(path).map_err(|error| error.to_string())?;
        let documents = read_stream(&content, Limits::REQUEST).map_err(|error| error.to_string())?;
        let [document] = documents.as_slice() else {
            return Err(format!("expected one YAML document with a kubeconfig, but found {}", documents.len()));
        };
        let (cluster, user) = current_context(&document.value)?;
        for (entry, fields) in [(cluster, &UNSUPPORTED_CLUSTER_FIELDS[..]), (user, &UNSUPPORTED_USER_FIELDS[..])] {
            let is_set = |name: &&&str| entry.get(**name).is_some_and(|value| !value.is_null() && value != "");
            if let Some(name) = fields.iter().find(is_set) {
                return Err(format!("{name} is not supported in the kubeconfig of a webhook"));
            }
        }
        let directory = path.parent().unwrap_or(Path::new(""));
        let ca_bundle = match pem(cluster, "certificate-authority", directory)? {
            Some(_) if is_true(cluster, "/insecure-skip-tls-verify") => {
                return Err("certificate-authority cannot be combined with insecure-skip-tls-verify".to_owned());
            }
            None if is_true(cluster, "/insecure-skip-tls-verify") => None,
            bundle => Some(bundle.unwrap_or_default()),
        };
        let key_pair = match (pem(user, "client-certificate", directory)?, pem(user, "client-key", directory)?) {
            (Some(chain), Some(key)) => Some((chain, key)),
            (None, None) => None,
            _ => return Err("client-certificate and client-key must be set together".to_owned()),
        };
        let config =
            Self { server: server(cluster)?, ca_bundle, key_pair, authorization: credentials(user, directory)? };
        config.tls().to_config().map_err(|error| error.to_string())?;
        Ok(config)
    }

    /// Creates the client. It connects at its first request.
    pub fn into_client(self, store: &Store) -> KubeconfigClient {
        let resolver = Arc::new(EndpointResolver::new(store.clone()));
        let https = HttpsClient::new(resolver, Destination::Url(self.server.clone()), self.tls());
        let Self { server, authorization, .. } = self;
        KubeconfigClient { https: https.map_err(|error| error.to_string()), server, authorization }
    }

    fn tls(&self) -> TlsSettings<'_> {
        TlsSettings {
            trust: self.ca_bundle.as_deref().map_or(ServerTrust::Insecure, ServerTrust::CaBundle),
            key_pair: self.key_pair.as_ref().map(|(chain, key)| ClientKeyPair { chain, key }),
        }
    }
}

impl KubeconfigClient {
    /// Posts `body` to the server's URL, and returns the response whatever its status.
    pub async fn post(&self, body: Bytes, limits: ResponseLimits) -> Result<Response<Bytes>, ClientError> {
        let https = self.https.as_ref().map_err(|cause| ClientError::Destination(cause.clone()))?;
        let mut request = Request::new(body);
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.server.clone();
        let headers = request.headers_mut();
        headers.insert(CONTENT_TYPE, JSON);
        headers.insert(ACCEPT, JSON);
        if let Some(authorization) = &self.authorization {
            headers.insert(AUTHORIZATION, authorization.clone());
        }
        https.send(request, limits).await
    }
}

/// The cluster and the user of the current context. Without one, the file must have one cluster and at most one user.
fn current_context(config: &Value) -> Result<(&Value, &Value), String> {
    let find = |kind: &str, name: &str| {
        let entry = list(config, &format!("/{kind}s")).iter().find(|entry| text(entry, "/name") == name);
        entry.map(|entry| at(entry, &format!("/{kind}"))).ok_or_else(|| format!("{kind} {name:?} is not in {kind}s"))
    };
    let current = text(config, "/current-context");
    if current.is_empty() {
        return match (list(config, "/clusters"), list(config, "/users")) {
            ([cluster], []) => Ok((at(cluster, "/cluster"), &Value::Null)),
            ([cluster], [user]) => Ok((at(cluster, "/cluster"), at(user, "/user"))),
            ([], _) => Err("clusters must list the webhook's server".to_owned()),
            _ => Err("current-context is required if there are several clusters or users".to_owned()),
        };
    }
    let context = find("context", current)?;
    let user = match text(context, "/user") {
        "" => &Value::Null,
        name => find("user", name)?,
    };
    Ok((find("cluster", text(context, "/cluster"))?, user))
}

fn server(cluster: &Value) -> Result<Uri, String> {
    let url = text(cluster, "/server").parse::<Uri>().ok();
    let is_valid = |url: &Uri| {
        url.scheme() == Some(&Scheme::HTTPS) && url.authority().is_some_and(|host| !host.as_str().contains('@'))
    };
    url.filter(is_valid).ok_or_else(|| "server must be an https:// URL without a user name or password".to_owned())
}

/// The content of `NAME-data`, or of the file `NAME`. A relative path starts at the kubeconfig's directory.
fn pem(entry: &Value, name: &str, directory: &Path) -> Result<Option<Vec<u8>>, String> {
    let content = match (text(entry, &format!("/{name}-data")), text(entry, &format!("/{name}"))) {
        ("", "") => return Ok(None),
        ("", file) => read_file(name, &directory.join(file))?.into_bytes(),
        (data, "") => {
            let data: String = data.split_whitespace().collect();
            STANDARD.decode(data).map_err(|_| format!("{name}-data is not valid base64"))?
        }
        _ => return Err(format!("{name} and {name}-data cannot both be set")),
    };
    // An empty bundle would silently mean the system trust store.
    if content.is_empty() { Err(format!("{name} is empty")) } else { Ok(Some(content)) }
}

fn credentials(user: &Value, directory: &Path) -> Result<Option<HeaderValue>, String> {
    let value = match (text(user, "/token"), text(user, "/tokenFile"), text(user, "/username")) {
        ("", "", "") => return Ok(None),
        ("", "", name) => format!("Basic {}", STANDARD.encode(format!("{name}:{}", text(user, "/password")))),
        (token, "", _) => format!("Bearer {}", token.trim()),
        (_, file, _) => format!("Bearer {}", read_file("tokenFile", &directory.join(file))?.trim()),
    };
    let mut value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| "the token contains a control character")?;
    value.set_sensitive(true);
    Ok(Some(value))
}

fn read_file(field: &str, path: &Path) -> Result<String, String> {
    text_file::read(path).map_err(|error| format!("failed to read {field} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(cluster: &str, user: &str, rest: &str) -> Result<WebhookKubeconfig, String> {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("token"), "from-file\n").unwrap();
        let path = directory.path().join("kubeconfig");
        let entries =
            format!("clusters: [{{name: c, cluster: {{{cluster}}}}}]\nusers: [{{name: u, user: {{{user}}}}}]");
        std::fs::write(&path, format!("{entries}\n{rest}")).unwrap();
        WebhookKubeconfig::load(&path)
    }

    const SERVER: &str = "server: 'https://127.0.0.1:1/hook', insecure-skip-tls-verify: true";

    #[test]
    fn webhook_kubeconfig_supplies_credentials() {
        let context = "current-context: x\ncontexts: [{name: x, context: {cluster: c, user: u}}]";
        for (user, rest, expected) in [
            ("", "", None),
            ("token: abc", context, Some("Bearer abc")),
            ("tokenFile: token", "", Some("Bearer from-file")),
            ("username: a, password: b", context, Some("Basic YTpi")),
        ] {
            let config = load(SERVER, user, rest).unwrap();
            assert_eq!(config.authorization.as_ref().map(|value| value.to_str().unwrap()), expected);
            assert_eq!(config.server.path(), "/hook");
        }
    }

    #[test]
    fn webhook_kubeconfig_error_names_the_field() {
        for (cluster, user, rest, expected) in [
            ("server: 'http://127.0.0.1'", "", "", "server must be an https:// URL"),
            ("server: 'https://a:b@127.0.0.1'", "", "", "server must be an https:// URL"),
            ("certificate-authority: missing", "", "", "failed to read certificate-authority"),
            ("certificate-authority-data: '!'", "", "", "certificate-authority-data is not valid base64"),
            ("server: 'https://127.0.0.1', certificate-authority: token", "", "", "the CA bundle contains no valid"),
            (SERVER, "client-key: token", "", "client-certificate and client-key must be set together"),
            (SERVER, "exec: {command: a}", "", "exec is not supported"),
            (SERVER, "", "current-context: x", "context \"x\" is not in contexts"),
        ] {
            let error = load(cluster, user, rest).err().unwrap();
            assert!(error.starts_with(expected), "{cluster} {user} {rest}: {error}");
        }
    }
}
