//! How a token is asked for: for whom, for how long, and for as long as what exists.

#![allow(clippy::indexing_slicing, reason = "a field of a JSON object that is made here")]

use serde_json::{Value, json};

use super::authenticate::ServiceAccountTokens;
use super::bound::Lifetime;
use super::jwt::{self, Bound, Claims, ISSUER, Incarnation};
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_kube::status::{Cause, Status};
use shoal_model::{ResourceId, Uid};
use shoal_registry::authz::Authorizer;
use shoal_registry::identity::Identity;
use shoal_registry::parse;
use shoal_registry::token_keys::MAX_TOKEN_LIFETIME;

/// Seconds that a token lives where nothing is said, and the fewest that may be asked for.
const SECONDS: i64 = 3600;
const SECONDS_MIN: i64 = 600;
const SECONDS_MAX: i64 = 1 << 32;

impl ServiceAccountTokens {
    /// Sets the default lifetime in a `TokenRequest`, so that a policy that limits the lifetime can read it.
    pub fn default_request(body: &mut Value) {
        let Some(fields) = body.as_object_mut() else { return };
        let spec = fields.entry("spec").or_insert(Value::Null);
        if (spec.is_object() || spec.is_null()) && at(spec, "/expirationSeconds").is_null() {
            spec["expirationSeconds"] = SECONDS.into();
        }
    }

    /// Makes a token of an account, as a `TokenRequest` asks for it, and answers with that.
    ///
    /// # Errors
    /// 404 where there is no such account, 422 for what cannot be asked for, 409 where what it is bound to is not there.
    pub async fn make(
        &self,
        asker: &Identity,
        authorizer: &dyn Authorizer,
        (namespace, name): (&str, &str),
        body: &Value,
    ) -> Result<Value, Status> {
        let seconds = at(body, "/spec/expirationSeconds").as_i64().unwrap_or(SECONDS);
        check(name, seconds)?;
        let account = self.bindable(id::SERVICE_ACCOUNTS, namespace, name).await?;
        let cluster = self.bound(asker, namespace, name, &account, at(body, "/spec/boundObjectRef")).await?;
        if asker.node_name().is_some() {
            self.check_node_audience(asker, authorizer, (namespace, name), body).await?;
        }
        let asked = list(body, "/spec/audiences").iter().filter_map(Value::as_str).map(str::to_owned);
        let mut audiences: Vec<String> = asked.collect();
        if audiences.is_empty() {
            audiences.push(ISSUER.to_owned());
        }
        let world = self.registry.world();
        let now = world.clock.now();
        let issued = now.0 / 1_000_000;
        let seconds = seconds.min(i64::try_from(MAX_TOKEN_LIFETIME.as_secs()).unwrap_or(SECONDS_MAX));
        let claims = Claims {
            issuer: ISSUER.to_owned(),
            subject: Identity::account(namespace, name).user.to_string(),
            audiences: audiences.clone(),
            expires: issued + seconds,
            issued,
            not_before: issued,
            id: Uid::random(&mut world.entropy.fork()).to_string(),
            cluster,
        };
        let key = self.keys.signing(&self.registry).await?;
        let token = jwt::write(&claims, &key).map_err(Status::internal)?;
        let mut spec = json!({ "audiences": audiences, "expirationSeconds": seconds });
        if !at(body, "/spec/boundObjectRef").is_null() {
            spec["boundObjectRef"] = at(body, "/spec/boundObjectRef").clone();
        }
        Ok(json!({
            "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
            "metadata": { "name": name, "namespace": namespace, "creationTimestamp": now.rfc3339() },
            "spec": spec, "status": { "token": token, "expirationTimestamp": claims.expires_at().rfc3339() },
        }))
    }

    /// What the token is good for as long as it exists. A node gets none but those of its own pods.
    async fn bound(
        &self,
        asker: &Identity,
        namespace: &str,
        name: &str,
        account: &Value,
        reference: &Value,
    ) -> Result<Bound, Status> {
        let service_account = incarnation(account);
        let mut bound = Bound { namespace: namespace.to_owned(), service_account, pod: None, secret: None, node: None };
        let forbidden = |why: &str| Status::forbidden("", "serviceaccounts", name, why);
        let (kind, target) = (text(reference, "/kind"), text(reference, "/name"));
        if asker.node_name().is_some() && (kind != "Pod" || text(reference, "/apiVersion") != "v1") {
            return Err(forbidden("a node can request tokens only for its own pods"));
        }
        let resource = match kind {
            "" => return Ok(bound),
            "Pod" => id::PODS,
            "Secret" => id::SECRETS,
            "Node" => id::NODES,
            _ => {
                let why = format!("cannot bind token for serviceaccount {name:?} to object of type {kind:?}");
                return Err(Status::bad_request(why));
            }
        };
        let place = if resource == id::NODES { "" } else { namespace };
        let object = self.bindable(resource, place, target).await?;
        let (uid, asked) = (text(&object, "/metadata/uid"), text(reference, "/uid"));
        if !asked.is_empty() && asked != uid {
            let why =
                format!("the UID in the bound object reference ({asked}) does not match the UID in record ({uid})");
            return Err(Status::conflict("", resource.plural, target, &why));
        }
        match resource {
            id::PODS => {
                if text(&object, "/spec/serviceAccountName") != name {
                    let why = format!("cannot bind token to pod {target:?}: it uses a different service account");
                    return Err(Status::bad_request(why));
                }
                let node = text(&object, "/spec/nodeName");
                if asker.node_name().is_some_and(|own| own != node) {
                    return Err(forbidden("the pod is not bound to this node"));
                }
                bound.node = self.object(id::NODES, "", node).await?.as_ref().map(incarnation);
                bound.pod = Some(incarnation(&object));
            }
            id::SECRETS => bound.secret = Some(incarnation(&object)),
            _ => bound.node = Some(incarnation(&object)),
        }
        Ok(bound)
    }

    /// An object that a new token can be bound to. A token that would be invalid from the start is not issued.
    async fn bindable(&self, resource: ResourceId, namespace: &str, name: &str) -> Result<Value, Status> {
        let record = self.find(resource, namespace, name).await?;
        let record = record.ok_or_else(|| Status::not_found("", resource.plural, name))?;
        if Lifetime::of(&record)?.has_ended(self.registry.world().clock.now()) {
            return Err(Status::forbidden("", resource.plural, name, "cannot issue a token for a deleted object"));
        }
        parse(&record.value)
    }

    /// An object, read.
    pub(super) async fn object(
        &self,
        resource: ResourceId,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Value>, Status> {
        if name.is_empty() {
            return Ok(None);
        }
        self.find(resource, namespace, name).await?.map(|record| parse(&record.value)).transpose()
    }
}

fn incarnation(object: &Value) -> Incarnation {
    Incarnation { name: text(object, "/metadata/name").to_owned(), uid: text(object, "/metadata/uid").to_owned() }
}

fn check(name: &str, seconds: i64) -> Result<(), Status> {
    let why = match seconds {
        ..SECONDS_MIN => "may not specify a duration less than 10 minutes",
        _ if seconds > SECONDS_MAX => "may not specify a duration larger than 2^32 seconds",
        _ => return Ok(()),
    };
    let cause = Cause::invalid("spec.expirationSeconds", &seconds.into(), why);
    Err(Status::invalid("authentication.k8s.io", "TokenRequest", name, vec![cause]))
}
