// Command load calls a gRPC server for a fixed time and prints the rate, latencies and failures as JSON. It does not
// decode responses, so a call costs the client the same for every server.
package main

import (
	"encoding/json"
	"flag"
	"log"
	"os"
	"runtime/debug"
	"strings"
	"time"
)

const (
	// memory is the heap size that starts the garbage collector, which would otherwise take more CPU than the calls.
	memory = 2 << 30
	// batch is the number of values in one message of a stream.
	batch = 100
	// unanswered is the number of messages of a stream that may wait for their response.
	unanswered = 32
)

type options struct {
	targets     []string
	request     string
	size        int
	concurrency int
	duration    time.Duration
	rate        float64
	connections int
	pause       time.Duration
	warmup      time.Duration
}

func main() {
	o := options{}
	targets := flag.String("targets", "localhost:50051", "servers, host:port,host:port,…; after a failure the next one is called")
	flag.StringVar(&o.request, "request", "add_word", "the method to call: "+strings.Join(names(), ", "))
	flag.IntVar(&o.size, "size", 16, "bytes of each value")
	flag.IntVar(&o.concurrency, "concurrency", 1, "number of callers or streams")
	flag.DurationVar(&o.duration, "duration", 3*time.Second, "duration of the run")
	flag.Float64Var(&o.rate, "rate", 0, "calls per second, sent whether or not responses arrive; 0: each caller waits for its response before the next call")
	flag.IntVar(&o.connections, "connections", 1, "connections to each server, shared by the callers")
	flag.DurationVar(&o.pause, "pause", 0, "mean of the random time between a response and the caller's next call; not for streams or --rate")
	flag.DurationVar(&o.warmup, "warmup", 0, "time before the run, in which responses are not recorded; not for streams or --rate")
	flag.Parse()
	o.targets = strings.Split(*targets, ",")
	kind, known := kinds[o.request]
	if !known {
		log.Fatalf("load: unknown --request %q: want one of %s", o.request, strings.Join(names(), ", "))
	}
	if o.size < 1 || o.concurrency < 1 || o.connections < 1 || o.duration <= 0 || o.rate < 0 || o.pause < 0 || o.warmup < 0 {
		log.Fatal("load: --size, --concurrency, --connections and --duration must be positive, --rate, --pause and --warmup not negative")
	}
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(memory)
	var record *record
	var err error
	if kind.stream {
		record, err = runStreams(o, kind)
	} else if o.rate > 0 {
		record = runAtRate(o, kind)
	} else {
		record = runCallers(o, kind)
	}
	if err != nil {
		log.Fatalf("load: %v", err)
	}
	if err := json.NewEncoder(os.Stdout).Encode(record.summary(o.duration)); err != nil {
		log.Fatalf("load: %v", err)
	}
}
