//! The filter interface, and the loop that takes a request through a list of filters.

use async_trait::async_trait;
use http::Response;

use super::context::{RequestContext, RequestOutcome};
use crate::request::body::Body;
use shoal_kube::status::Status;

/// One step that every request passes before its handler.
#[async_trait]
pub trait Filter: Send + Sync + 'static {
    /// Inspects the request and records the result in `context`. Filters are entered in the order of the list.
    ///
    /// # Errors
    /// Rejects the request. The later filters and the handler do not run.
    async fn enter(&self, context: &mut RequestContext<'_>) -> Result<(), Status>;

    /// Runs once for each `enter`, in reverse order, however the request ended.
    ///
    /// `response` is `None` if the request was cancelled. Its body has not been sent yet.
    fn leave(&self, _context: &RequestContext<'_>, _response: Option<&mut Response<Body>>) {}
}

/// One request's progress through a list of filters. Dropping it before `finish` cancels the request.
pub struct FilterRun<'a> {
    /// The request.
    pub context: RequestContext<'a>,
    filters: &'a [Box<dyn Filter>],
    /// The number of filters that were entered and not yet left.
    entered: usize,
}

impl<'a> FilterRun<'a> {
    /// Starts before the first filter.
    pub fn new(filters: &'a [Box<dyn Filter>], context: RequestContext<'a>) -> Self {
        Self { context, filters, entered: 0 }
    }

    /// Enters each filter.
    ///
    /// # Errors
    /// The error of the first filter that rejects the request.
    pub async fn enter(&mut self) -> Result<(), Status> {
        for filter in self.filters {
            self.entered += 1;
            filter.enter(&mut self.context).await?;
        }
        Ok(())
    }

    /// Records the outcome and leaves the filters.
    pub fn finish(&mut self, response: &mut Response<Body>, error: Option<Status>) {
        self.context.outcome = Some(RequestOutcome { code: response.status(), error });
        self.leave(Some(response));
    }

    fn leave(&mut self, mut response: Option<&mut Response<Body>>) {
        let entered = std::mem::take(&mut self.entered);
        for filter in self.filters.iter().take(entered).rev() {
            filter.leave(&self.context, response.as_deref_mut());
        }
    }
}

impl Drop for FilterRun<'_> {
    fn drop(&mut self) {
        self.leave(None);
    }
}
