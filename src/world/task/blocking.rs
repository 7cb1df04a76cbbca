//! Runs blocking work on tokio's blocking pool, with one copy of tokio's task code for all callers.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::task::{JoinError, JoinHandle};

type Output = Box<dyn Any + Send>;

/// The result of [`spawn_blocking`]. The work continues if this is dropped.
pub struct BlockingTask<T> {
    task: JoinHandle<Output>,
    output: PhantomData<fn() -> T>,
}

/// Like tokio's function of this name, which is compiled again for each closure.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingTask<T> {
    BlockingTask { task: spawn_boxed(Box::new(move || Box::new(work()))), output: PhantomData }
}

#[inline(never)]
fn spawn_boxed(work: Box<dyn FnOnce() -> Output + Send>) -> JoinHandle<Output> {
    tokio::task::spawn_blocking(work)
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let output = ready!(Pin::new(&mut self.task).poll(context))?;
        let Ok(output) = output.downcast() else { unreachable!("`spawn_blocking` boxed a `T`") };
        Poll::Ready(Ok(*output))
    }
}

#[cfg(test)]
mod tests {
    use super::spawn_blocking;

    #[tokio::test]
    async fn spawn_blocking_returns_the_result_or_the_panic() {
        assert_eq!(spawn_blocking(|| "done".to_owned()).await.unwrap(), "done");
        assert!(spawn_blocking::<()>(|| panic!("planted")).await.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn blocking_work_runs_without_being_awaited() {
        let (done, is_done) = tokio::sync::oneshot::channel();
        drop(spawn_blocking(move || done.send(())));
        is_done.await.unwrap();
    }
}
