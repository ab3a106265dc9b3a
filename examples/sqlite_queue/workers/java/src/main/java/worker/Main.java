package worker;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import io.grpc.ManagedChannel;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import java.io.IOException;
import java.util.ArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeoutException;
import jobs.v1.Empty;
import jobs.v1.Failure;
import jobs.v1.Job;
import jobs.v1.QueueGrpc;
import jobs.v1.QueueGrpc.QueueBlockingStub;
import jobs.v1.Worker;

/** A worker of the job queue. Replace {@link #work} with your own. */
record Main(Failover<QueueBlockingStub> queue) {
  /**
   * Sleeps for the milliseconds in the payload. A job can run twice, so make its effects idempotent
   * by its key.
   */
  static Void work(Job job) throws InterruptedException {
    Thread.sleep(Long.parseLong(job.getPayload().toStringUtf8()));
    return null;
  }

  /** Does the work while it renews the lease, reports the outcome, and returns it. */
  String runJob(Job job) throws InterruptedException {
    var working = new FutureTask<>(() -> work(job));
    Thread.startVirtualThread(working);
    try {
      while (true) {
        try {
          working.get(job.getLeaseSeconds() * 1000L / 3, MILLISECONDS);
          queue.call(stub -> stub.complete(job.getLease()));
          return "done";
        } catch (TimeoutException _) {
          queue.call(stub -> stub.heartbeat(job.getLease()));
        } catch (ExecutionException error) {
          var failure = Failure.newBuilder().setLease(job.getLease()).setError(error.getMessage());
          queue.call(stub -> stub.fail(failure.build()));
          return "failed";
        }
      }
    } catch (StatusRuntimeException error) {
      if (error.getStatus().getCode() == Status.Code.ABORTED) return "lost";
      throw error;
    } finally {
      working.cancel(true);
    }
  }

  /** Returns once a job is ready, although a different worker may get it first. */
  void waitForJob() throws InterruptedException {
    queue.follow(stub -> stub.waitForJob(Empty.getDefaultInstance()).forEachRemaining(_ -> {}));
  }

  void run() throws InterruptedException {
    var me = Worker.newBuilder().setName("java-" + ProcessHandle.current().pid()).build();
    while (true) {
      try {
        Job job = queue.call(stub -> stub.claim(me));
        if (job.hasLease()) {
          IO.println(runJob(job) + " " + job.getKey());
        } else {
          waitForJob();
        }
      } catch (StatusRuntimeException error) {
        // The cluster may be down for long. A job that this worker holds will expire.
        System.err.println(
            "error: "
                + error.getMessage()
                + (error.getCause() == null ? "" : ": " + error.getCause()));
        Thread.sleep(1000);
      }
    }
  }

  static void main() throws IOException, InterruptedException {
    String nodes = System.getenv().getOrDefault("NODES", "");
    if (nodes.isBlank()) {
      throw new IllegalStateException(
          "set NODES to the addresses of the nodes, as host:port,host:port");
    }
    var channels = new ArrayList<ManagedChannel>();
    for (String address : nodes.split(",")) {
      channels.add(Secret.channelFromEnvironment(address.strip()));
    }
    new Main(new Failover<>(channels, QueueGrpc::newBlockingStub)).run();
  }
}
