//! Copy this file for any service that has `forward=`, and that passes request ids to its writes.
//! It needs tonic, tokio with "time", and uuid with "v4".
#![allow(dead_code, reason = "a client may not need streams")]

use std::error::Error;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Extensions, Request, Response, Status};

const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2); // Choose it above your slowest method.
const STREAM_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Sends calls to any node that works.
pub struct Failover {
    nodes: Vec<Channel>,
    current: AtomicUsize,
}

impl Failover {
    /// Opens a channel to each endpoint.
    pub fn new(endpoints: Vec<Endpoint>) -> Self {
        let nodes = endpoints.into_iter().map(|each| each.connect_timeout(STREAM_TIMEOUT).connect_lazy()).collect();
        Self { nodes, current: 0.into() }
    }

    /// Makes a unary call. All of its attempts have one request id. For example:
    /// `call(order, |node, request| async { ShopClient::new(node).place(request).await })`
    pub async fn call<Q: Clone, R, F>(&self, message: Q, send: impl Fn(Channel, Request<Q>) -> F) -> Result<R, Status>
    where
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let end = Instant::now() + CALL_TIMEOUT;
        let mut headers = MetadataMap::new();
        headers.insert("raft-request-id", uuid::Uuid::new_v4().to_string().parse().expect("a UUID is ASCII"));
        let (mut node, mut timeouts) = (self.current.load(Relaxed), 0);
        loop {
            // Once every node has timed out, the call is slow, so the timeout doubles.
            let limit = (ATTEMPT_TIMEOUT * (1 << (timeouts / self.nodes.len()))).min(end - Instant::now());
            let mut request = Request::from_parts(headers.clone(), Extensions::new(), message.clone());
            request.set_timeout(limit); // This tells the node, but does not cover connecting.
            let started = Instant::now();
            let status = match within(limit, send(self.nodes[node].clone(), request)).await {
                Err(status) if is_temporary(&status) => status,
                result => return result.map(Response::into_inner),
            };
            timeouts += usize::from(status.code() == Code::DeadlineExceeded || started.elapsed() >= limit);
            node = (node + 1) % self.nodes.len();
            self.current.store(node, Relaxed);
            sleep(RETRY_DELAY).await;
            let is_final = status.metadata().get("grpc-retry-pushback-ms").is_some_and(|ms| ms == "-1");
            if is_final || end - Instant::now() < ATTEMPT_TIMEOUT {
                return Err(status);
            }
            headers.insert("raft-retry", MetadataValue::from_static("1"));
        }
    }

    /// Calls `read` with one node after another, until it succeeds or has a lasting error. `read` opens a stream from
    /// its own cursor, which it updates after each event. Write it as `async move |node|`, or `spawn` rejects it.
    /// The timeout drops it at any `await`, since a frozen node looks like an idle one.
    pub async fn follow<R>(&self, mut read: impl AsyncFnMut(Channel) -> Result<R, Status>) -> Result<R, Status> {
        let mut node = self.current.load(Relaxed);
        loop {
            match within(STREAM_TIMEOUT, read(self.nodes[node].clone())).await {
                Err(status) if is_temporary(&status) => sleep(RETRY_DELAY).await,
                result => return result,
            }
            node = (node + 1) % self.nodes.len();
        }
    }
}

async fn within<R>(limit: Duration, call: impl Future<Output = Result<R, Status>>) -> Result<R, Status> {
    timeout(limit, call).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("the node has not answered")))
}

/// tonic often reports a broken connection as Unknown. Unlike a status that the node has sent, that has a source.
fn is_temporary(status: &Status) -> bool {
    let codes = [Code::Unavailable, Code::DeadlineExceeded, Code::ResourceExhausted, Code::Cancelled];
    codes.contains(&status.code()) || status.source().is_some()
}
