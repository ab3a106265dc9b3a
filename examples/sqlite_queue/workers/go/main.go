// A worker of the job queue. Replace work with your own.
package main

//go:generate go build -o bin/ tool
//go:generate python -m grpc_tools.protoc -I../.. --plugin=bin/protoc-gen-go --plugin=bin/protoc-gen-go-grpc --go_out=module=worker:. --go-grpc_out=module=worker:. jobs.proto

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"worker/pb"
)

// work sleeps for the milliseconds in the payload. A job can run twice, so make its effects idempotent by its key.
func work(ctx context.Context, job *pb.Job) error {
	milliseconds, err := strconv.Atoi(string(job.Payload))
	if err != nil {
		return err
	}
	select {
	case <-time.After(time.Duration(milliseconds) * time.Millisecond):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// runJob does the work while it renews the lease, reports the outcome, and returns it.
func runJob(ctx context.Context, queue pb.QueueClient, job *pb.Job) (string, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	finished := make(chan error, 1)
	go func() { finished <- work(ctx, job) }()
	for {
		select {
		case <-time.After(time.Duration(job.LeaseSeconds) * time.Second / 3):
			if _, err := queue.Heartbeat(ctx, job.Lease); err != nil {
				return "", err
			}
		case failure := <-finished:
			if failure != nil {
				_, err := queue.Fail(ctx, &pb.Failure{Lease: job.Lease, Error: strings.ToValidUTF8(failure.Error(), "?")})
				return "failed", err
			}
			_, err := queue.Complete(ctx, job.Lease)
			return "done", err
		}
	}
}

// waitForJob returns once a job is ready, although a different worker may get it first.
func waitForJob(ctx context.Context, failover *Failover) error {
	return failover.Follow(ctx, func(ctx context.Context) error {
		stream, err := pb.NewQueueClient(failover).WaitForJob(ctx, &pb.Empty{})
		if err == nil {
			_, err = stream.Recv()
		}
		return err
	})
}

// takeTurn runs the next job, or waits for one.
func takeTurn(ctx context.Context, failover *Failover) error {
	queue := pb.NewQueueClient(failover)
	job, err := queue.Claim(ctx, &pb.Worker{Name: fmt.Sprint("go-", os.Getpid())})
	if err != nil {
		return err
	}
	if job.Lease == nil {
		return waitForJob(ctx, failover)
	}
	outcome, err := runJob(ctx, queue, job)
	if status.Code(err) == codes.Aborted {
		outcome = "lost"
	} else if err != nil {
		return err
	}
	fmt.Println(outcome, job.Key)
	return nil
}

func main() {
	log.SetFlags(0)
	nodes := os.Getenv("NODES")
	if nodes == "" {
		log.Fatal("set NODES to the addresses of the nodes, as host:port,host:port")
	}
	credentials, err := CredentialsFromEnvironment()
	if err != nil {
		log.Fatal(err)
	}
	failover, err := NewFailover(strings.Fields(strings.ReplaceAll(nodes, ",", " ")), grpc.WithTransportCredentials(credentials))
	if err != nil {
		log.Fatal(err)
	}
	for {
		// The cluster may be down for long. A job that this worker holds will expire.
		if err := takeTurn(context.Background(), failover); err != nil {
			log.Print("error: ", err)
			time.Sleep(time.Second)
		}
	}
}
