//! An admission plugin that behaves like a webhook and records its calls.

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::*;
use shoal_registry::admission::{Admission, AdmissionRequest, Reinvocation, RequestOptions};

type Mutation = Arc<dyn Fn(&AdmissionRequest<'_>, &mut Value) + Send + Sync>;

/// One call of the plugin.
#[derive(Debug)]
pub struct Call {
    /// Phase, operation, resource, name, and the type that the object declares.
    pub summary: String,
    pub object: Value,
    pub old: Value,
    pub dry_run: bool,
    pub field_manager: String,
    pub grace_seconds: Option<i64>,
}

/// Matches every request once it has a mutation.
#[derive(Clone, Default)]
pub struct Hook(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    mutation: Option<Mutation>,
    denied: Option<Operation>,
    calls: Vec<Call>,
    pause: Option<(oneshot::Sender<()>, oneshot::Receiver<()>)>,
}

pub async fn start() -> (TestApi, Hook) {
    let hook = Hook::default();
    (TestApi::start_with(7, |chain| chain.with_plugin(hook.clone())).await, hook)
}

impl Hook {
    pub fn mutate(&self, mutation: impl Fn(&AdmissionRequest<'_>, &mut Value) + Send + Sync + 'static) {
        self.0.lock().mutation = Some(Arc::new(mutation));
    }

    pub fn disable(&self) {
        self.0.lock().mutation = None;
    }

    pub fn deny(&self, operation: Operation) {
        self.0.lock().denied = Some(operation);
    }

    pub fn take_calls(&self) -> Vec<Call> {
        std::mem::take(&mut self.0.lock().calls)
    }

    /// Asserts which calls were made since the last check, and returns them.
    #[track_caller]
    pub fn calls<const N: usize>(&self, expected: [&str; N]) -> [Call; N] {
        let calls = self.take_calls();
        assert_eq!(calls.iter().map(|call| call.summary.as_str()).collect::<Vec<_>>(), expected);
        calls.try_into().unwrap()
    }

    /// Runs `other` while the first validation of `request` is in progress.
    pub async fn interleave<T>(&self, request: impl Future<Output = T>, other: impl Future<Output = ()>) -> T {
        let ((reached, has_reached), (resume, resumed)) = (oneshot::channel(), oneshot::channel());
        self.0.lock().pause = Some((reached, resumed));
        let other = async {
            has_reached.await.unwrap();
            other.await;
            resume.send(()).unwrap();
        };
        Box::pin(futures::future::join(request, other)).await.0
    }

    async fn call(&self, phase: &str, request: &AdmissionRequest<'_>, object: &Value) {
        let old = request.old.cloned().unwrap_or_default();
        let typed = if object.is_null() { &old } else { object };
        let [version, kind] = ["apiVersion", "kind"].map(|field| typed[field].as_str().unwrap_or("?"));
        let subresource = request.subresource.map_or_default(|name| format!("/{name}"));
        let (operation, plural, name) = (request.operation, request.resource.id.plural, request.name);
        let summary = format!("{phase} {operation:?} {plural}{subresource} {name} {version}/{kind}");
        let (field_manager, grace_seconds) = match request.options {
            RequestOptions::Write(options) => (options.field_manager.clone(), None),
            RequestOptions::Delete(options) => (String::new(), options.grace_seconds),
            RequestOptions::None => (String::new(), None),
        };
        let call =
            Call { summary, object: object.clone(), old, dry_run: request.dry_run, field_manager, grace_seconds };
        self.0.lock().calls.push(call);
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[async_trait]
impl Admission for Hook {
    fn name(&self) -> &'static str {
        "Hook"
    }

    fn matches(&self, _: &AdmissionRequest<'_>) -> bool {
        self.0.lock().mutation.is_some()
    }

    fn is_external(&self) -> bool {
        true
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        reinvocation: &mut Reinvocation,
    ) -> Result<(), Status> {
        if reinvocation.is_second_pass() {
            return Ok(());
        }
        self.call("mutate", request, object).await;
        let mutation = self.0.lock().mutation.clone().unwrap();
        mutation(request, object);
        Ok(())
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        self.call("validate", request, object).await;
        request.warnings.add("checked");
        let pause = self.0.lock().pause.take();
        if let Some((reached, resumed)) = pause {
            reached.send(()).unwrap();
            resumed.await.unwrap();
        }
        if self.0.lock().denied == Some(request.operation) {
            return Err(Status::new(Reason::Forbidden, "denied by the hook"));
        }
        Ok(())
    }
}
