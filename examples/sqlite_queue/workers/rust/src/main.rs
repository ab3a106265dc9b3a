//! A worker of the job queue. Replace `work` with your own.

mod failover;
mod secret;
mod pb {
    tonic::include_proto!("jobs.v1");
}

use std::error::Error;
use std::time::Duration;
use std::{env, process};

use tokio::time::sleep;
use tonic::{Code, Status};

use failover::Failover;
use pb::queue_client::QueueClient;

/// Sleeps for the milliseconds in the payload. A job can run twice, so make its effects idempotent by its key.
async fn work(job: &pb::Job) -> Result<(), Box<dyn Error + Send + Sync>> {
    sleep(Duration::from_millis(str::from_utf8(&job.payload)?.parse()?)).await;
    Ok(())
}

/// Sends heartbeats until one of them fails.
async fn renew(queue: &Failover, job: &pb::Job, lease: &pb::Lease) -> Status {
    loop {
        sleep(Duration::from_secs(job.lease_seconds.unsigned_abs().into()) / 3).await;
        let sent = queue.call(lease.clone(), |node, request| async { QueueClient::new(node).heartbeat(request).await });
        if let Err(status) = sent.await {
            return status;
        }
    }
}

/// Does the work while it renews the lease, reports the outcome, and returns it.
async fn run_job(queue: &Failover, job: &pb::Job, lease: pb::Lease) -> Result<&'static str, Status> {
    let result = tokio::select! {
        result = work(job) => result,
        status = renew(queue, job, &lease) => return Err(status),
    };
    if let Err(error) = result {
        let failure = pb::Failure { lease: Some(lease), error: error.to_string() };
        queue.call(failure, |node, request| async { QueueClient::new(node).fail(request).await }).await?;
        return Ok("failed");
    }
    queue.call(lease, |node, request| async { QueueClient::new(node).complete(request).await }).await?;
    Ok("done")
}

/// Returns once a job is ready, although a different worker may get it first.
async fn wait_for_job(queue: &Failover) -> Result<(), Status> {
    let read = async move |node| QueueClient::new(node).wait_for_job(pb::Empty {}).await?.into_inner().message().await;
    queue.follow(read).await.map(drop)
}

/// Runs the next job, or waits for one.
async fn take_turn(queue: &Failover) -> Result<(), Status> {
    let me = pb::Worker { name: format!("rust-{}", process::id()) };
    let job = queue.call(me, |node, request| async { QueueClient::new(node).claim(request).await }).await?;
    let Some(lease) = job.lease.clone() else {
        return wait_for_job(queue).await;
    };
    let outcome = match run_job(queue, &job, lease).await {
        Err(status) if status.code() == Code::Aborted => "lost",
        result => result?,
    };
    println!("{outcome} {}", job.key);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let nodes = env::var("NODES").map_err(|_| "set NODES to the addresses of the nodes, as host:port,host:port")?;
    let endpoints = nodes.split(',').map(|address| secret::endpoint_from_environment(address.trim()));
    let queue = Failover::new(endpoints.collect::<Result<_, _>>()?);
    loop {
        // The cluster may be down for long. A job that this worker holds will expire.
        if let Err(status) = take_turn(&queue).await {
            eprintln!("error: {status}");
            sleep(Duration::from_secs(1)).await;
        }
    }
}
