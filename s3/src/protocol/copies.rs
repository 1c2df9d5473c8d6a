//! The answers to requests that copy bytes, and so can take longer than a client waits for a byte (R150).

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use http::{HeaderValue, Response, header};
use http_body::Frame;
use http_body_util::StreamBody;
use s3s::Body;
use tokio::time::timeout;

use super::Exchange;

/// A copy that ends within this time can still report an error by its status.
const SILENT_TIME: Duration = Duration::from_secs(2);
/// A longer copy begins its answer, and then sends a space at this interval. The AWS SDK for C++ needs a byte each second.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(250);
const XML_DECLARATION: &str = r#"<?xml version="1.0" encoding="UTF-8"?>"#;

/// The work for a request. If the client leaves, work that has to finish continues in a task.
struct Running {
    /// `None` after its end.
    work: Option<BoxFuture<'static, Response<Body>>>,
    exchange: Arc<Exchange>,
}

impl Future for Running {
    type Output = Response<Body>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(work) = &mut self.work else { return Poll::Pending };
        let response = ready!(work.poll_unpin(cx));
        self.work = None;
        Poll::Ready(response)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if self.exchange.must_finish.load(Relaxed)
            && !std::thread::panicking()
            && let Some(work) = self.work.take()
        {
            self.exchange.is_abandoned.store(true, Relaxed);
            pando_rpc::spawn(work.map(drop));
        }
    }
}

/// Returns the answer of the work, or its beginning if the work is a long copy.
pub(super) async fn answer(work: BoxFuture<'static, Response<Body>>, exchange: Arc<Exchange>) -> Response<Body> {
    let mut running = Running { work: Some(work), exchange };
    let mut patience = SILENT_TIME;
    loop {
        if let Ok(response) = timeout(patience, &mut running).await {
            return response;
        }
        if running.exchange.is_copying.load(Relaxed) {
            return with_keep_alives(running);
        }
        patience = KEEP_ALIVE_INTERVAL;
    }
}

/// Answers with 200 at once, and with the document later. Clients know that it may be an error.
fn with_keep_alives(running: Running) -> Response<Body> {
    let rest = stream::unfold(Some(running), |running| async move {
        let mut running = running?;
        let Ok(response) = timeout(KEEP_ALIVE_INTERVAL, &mut running).await else {
            return Some((Bytes::from(" "), Some(running)));
        };
        let document = http_body_util::BodyExt::collect(response.into_body()).await.ok()?.to_bytes();
        Some((document.slice_ref(document.strip_prefix(XML_DECLARATION.as_bytes()).unwrap_or(&document)), None))
    });
    let frames =
        stream::iter([Bytes::from(XML_DECLARATION)]).chain(rest).map(|data| Ok::<_, Infallible>(Frame::data(data)));
    let mut response = Response::new(Body::http_body_unsync(StreamBody::new(frames)));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    response
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::time::sleep;

    use super::*;
    use crate::error::Error;
    use crate::protocol::to_response;

    fn copying(must_finish: bool) -> Arc<Exchange> {
        Arc::new(Exchange { is_copying: true.into(), must_finish: must_finish.into(), ..Exchange::default() })
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_copy_sends_spaces_and_then_one_document() {
        let work = sleep(SILENT_TIME + Duration::from_millis(1100)).map(|()| to_response(Error::changing()));
        let response = answer(work.boxed(), copying(false)).await;
        let body = http_body_util::BodyExt::collect(response.into_body()).await.unwrap().to_bytes();
        assert!(
            body.starts_with(format!("{XML_DECLARATION}    <Error><Code>ServiceUnavailable").as_bytes()),
            "{body:?}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn r150_only_a_completion_outlives_its_connection() {
        for must_finish in [false, true] {
            // The client leaves before the answer has begun, or after that.
            for patience in [SILENT_TIME / 2, SILENT_TIME * 2] {
                let (done, finished) = oneshot::channel();
                let work = sleep(SILENT_TIME * 10).map(|()| done.send(())).map(|_| Response::default());
                drop(timeout(patience, answer(work.boxed(), copying(must_finish))).await);
                assert_eq!(finished.await.is_ok(), must_finish);
            }
        }
    }
}
