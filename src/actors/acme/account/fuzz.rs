//! One call to a scripted ACME server, for the fuzz target `worker`.

use std::collections::VecDeque;
use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use http::Response;
use instant_acme::{Account, Key};

use super::SharedAccount;
use crate::acme::session::Session;
use crate::acme::transport::fuzz::ScriptedTransport;
use crate::autoscaling::host::AutoscalerHost;
use crate::autoscaling::host::fuzz::term;
use shoal_plan::net::acme::job::CertificateJob;
use shoal_plan::net::acme::protocol::{AcmeFailure, AcmeRequest, AcmeResponse};
use shoal_plan::net::proxy_settings::AcmeSettings;

/// Registers an account and performs `request`. The outer error is that of the registration.
pub async fn call_acme_server(
    host: &Arc<AutoscalerHost>,
    job: &CertificateJob,
    request: &AcmeRequest,
    responses: VecDeque<Response<Bytes>>,
) -> Result<Result<AcmeResponse, AcmeFailure>, Box<dyn Error>> {
    let shared = SharedAccount::new(term(host), AcmeSettings::default());
    let (revision, der) = shared.key().await?;
    let key = Key::from_pkcs8_der(der.clone_key())?;
    let builder = Account::builder_with_http(Box::new(ScriptedTransport(responses.into())));
    let (account, _) = Box::pin(builder.create_from_key((key, der.into()), job.directory.clone())).await?;
    *shared.registered.lock().await = Some((revision, account));
    let mut session = Session::new(&shared, &host.cache, job);
    Ok(session.call(request).await)
}
