// Copy this file for any service that has forward=, and that passes request ids to its writes.

package main

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"
	"uuid"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	callTimeout    = 60 * time.Second
	attemptTimeout = 2 * time.Second // Choose it above your slowest method.
	streamTimeout  = 5 * time.Second
	retryDelay     = 100 * time.Millisecond
)

var temporary = []codes.Code{codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted, codes.Canceled}

// Failover sends calls to any node that works. Pass it to your generated NewXxxClient.
type Failover struct {
	nodes   []*grpc.ClientConn
	current atomic.Int64
}

// NewFailover opens a channel to each address.
func NewFailover(addresses []string, options ...grpc.DialOption) (*Failover, error) {
	reconnect := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: 20 * time.Second}
	reconnect.Backoff.MaxDelay = time.Second // The default is two minutes.
	f := &Failover{}
	for _, address := range addresses {
		node, err := grpc.NewClient(address, append(slices.Clip(options), grpc.WithConnectParams(reconnect))...)
		if err != nil {
			return nil, err
		}
		f.nodes = append(f.nodes, node)
	}
	return f, nil
}

// Invoke makes a unary call. All of its attempts have one request id.
func (f *Failover) Invoke(ctx context.Context, method string, request, reply any, options ...grpc.CallOption) error {
	ctx, cancel := context.WithTimeout(metadata.AppendToOutgoingContext(ctx, "raft-request-id", uuid.New().String()), callTimeout)
	defer cancel()
	retry := metadata.AppendToOutgoingContext(ctx, "raft-retry", "1")
	for node, timeouts := f.current.Load(), 0; ; ctx = retry {
		// Once every node has timed out, the call is slow, so the timeout doubles.
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout<<(timeouts/len(f.nodes)))
		var trailers metadata.MD
		err := f.nodes[node].Invoke(attempt, method, request, reply, append(slices.Clip(options), grpc.Trailer(&trailers))...)
		cancel()
		if !slices.Contains(temporary, status.Code(err)) {
			return err
		}
		if status.Code(err) == codes.DeadlineExceeded {
			timeouts++
		}
		node = (node + 1) % int64(len(f.nodes))
		f.current.Store(node)
		time.Sleep(retryDelay)
		if ctx.Err() != nil || slices.Contains(trailers["grpc-retry-pushback-ms"], "-1") {
			return err
		}
	}
}

// streamNode is the key under which Follow passes its node to NewStream.
type streamNode struct{}

// NewStream opens a stream on the node that Follow has chosen, or otherwise on the current one.
func (f *Failover) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, options ...grpc.CallOption) (grpc.ClientStream, error) {
	node, isChosen := ctx.Value(streamNode{}).(int64)
	if !isChosen {
		node = f.current.Load()
	}
	return f.nodes[node].NewStream(ctx, desc, method, options...)
}

// Follow calls read until it returns nil or a lasting error. Each time, read opens a stream from its own cursor, which
// it updates after each event.
func (f *Failover) Follow(ctx context.Context, read func(context.Context) error) error {
	for node := f.current.Load(); ; node = (node + 1) % int64(len(f.nodes)) {
		// Without a deadline, a frozen node would look like an idle one.
		stream, cancel := context.WithTimeout(context.WithValue(ctx, streamNode{}, node), streamTimeout)
		err := read(stream)
		isTemporary := errors.Is(err, context.DeadlineExceeded) || slices.Contains(temporary, status.Code(err))
		cancel()
		if !isTemporary || ctx.Err() != nil {
			return err
		}
		time.Sleep(retryDelay)
	}
}
