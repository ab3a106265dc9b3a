package main

import (
	"math/rand"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/status"
)

// retryAfter is the time between a failed call and the next call of the same caller.
const retryAfter = 2 * time.Millisecond

func reason(err error) string { return status.Code(err).String() }

// runCallers lets each caller send the next call when it has received its response.
func runCallers(o options, kind kind) *record {
	servers := connect(o)
	record := newRecord(0)
	record.begun = record.begun.Add(o.warmup)
	end := record.begun.Add(o.duration)
	var number atomic.Uint64
	var callers sync.WaitGroup
	var next func(caller uint64)
	next = func(caller uint64) {
		began := time.Now()
		if !began.Before(end) {
			callers.Done()
			return
		}
		servers.call(caller, kind, kind.encode(number.Add(1), o.size), func(err error) {
			if err != nil {
				record.failed(began, reason(err))
				time.AfterFunc(retryAfter, func() { next(caller) })
				return
			}
			record.answered(began, 1)
			if o.pause > 0 {
				time.AfterFunc(time.Duration(rand.ExpFloat64()*float64(o.pause)), func() { next(caller) })
			} else {
				next(caller)
			}
		})
	}
	callers.Add(o.concurrency)
	for each := 0; each < o.concurrency; each++ {
		next(uint64(each))
	}
	callers.Wait()
	return record
}

// runAtRate sends calls at a fixed rate. The latency of a call counts from the time at which it was due.
func runAtRate(o options, kind kind) *record {
	servers := connect(o)
	total := int(o.rate * o.duration.Seconds())
	record := newRecord(total)
	var calls sync.WaitGroup
	calls.Add(total)
	for each := range total {
		due := record.begun.Add(time.Duration(float64(each) / o.rate * float64(time.Second)))
		time.Sleep(time.Until(due))
		number := uint64(each)
		servers.call(number, kind, kind.encode(number, o.size), func(err error) {
			if err != nil {
				record.failed(due, reason(err))
			} else {
				record.answered(due, 1)
			}
			calls.Done()
		})
	}
	calls.Wait()
	return record
}
