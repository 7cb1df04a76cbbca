//! The identity and the lifetime of one `spec` of a CustomResourceDefinition.

use futures::FutureExt as _;
use futures::channel::oneshot;
use futures::future::Shared;

use shoal_model::Revision;

/// One `spec` of one CustomResourceDefinition. Changes to its metadata or status do not start a new one.
#[derive(Clone)]
pub struct SpecVersion {
    /// SHA-256 of the `spec`.
    pub digest: Vec<u8>,
    /// Objects stored before this revision may be of another schema; `None` if the `spec` has never changed.
    pub changed: Option<Revision>,
    end: Shared<oneshot::Receiver<Revision>>,
}

impl SpecVersion {
    /// Also returns the sender that ends it: with the revision that replaced it, or by being dropped.
    pub(crate) fn new(digest: Vec<u8>, changed: Option<Revision>) -> (Self, oneshot::Sender<Revision>) {
        let (sender, receiver) = oneshot::channel();
        (Self { digest, changed, end: receiver.shared() }, sender)
    }

    /// Completes when this `spec` is no longer served: with the revision that replaced it, or with `None` if the
    /// CustomResourceDefinition was deleted.
    pub fn ended(&self) -> impl Future<Output = Option<Revision>> + Send + use<> {
        self.end.clone().map(Result::ok)
    }
}
