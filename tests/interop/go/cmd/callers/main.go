// Command callers keeps calls of test.Echo in flight on one channel until its input ends, and then prints how many ended
// with each status code, as JSON. Each line of its input is a number: it makes one call with as many bytes of metadata, and
// prints its status code.
//
//	callers localhost:50051
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/golang/protobuf/ptypes/wrappers"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"raftpeer/identity"
)

const (
	concurrency = 50
	patience    = 20 * time.Second
)

func main() {
	log.SetFlags(0)
	_, encrypted, err := identity.Grpc()
	if err != nil {
		log.Fatalf("callers: %v", err)
	}
	channel, err := grpc.Dial(os.Args[1], encrypted)
	if err != nil {
		log.Fatalf("callers: %v", err)
	}

	var calling sync.WaitGroup
	var ended [codes.Unauthenticated + 1]int64
	done := make(chan struct{})
	for range concurrency {
		calling.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
					atomic.AddInt64(&ended[call(channel, 0)], 1)
				}
			}
		})
	}

	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		size, err := strconv.Atoi(lines.Text())
		if err != nil {
			log.Fatalf("callers: %v", err)
		}
		fmt.Println(int(call(channel, size)))
	}
	close(done)
	calling.Wait()

	counts := map[codes.Code]int64{}
	for code, count := range ended {
		if count > 0 {
			counts[codes.Code(code)] = count
		}
	}
	if err := json.NewEncoder(os.Stdout).Encode(counts); err != nil {
		log.Fatalf("callers: %v", err)
	}
}

// call makes a call with this many bytes of metadata and returns its status code.
func call(channel *grpc.ClientConn, size int) codes.Code {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if size > 0 {
		ctx = metadata.AppendToOutgoingContext(ctx, "large", strings.Repeat("Z", size))
	}
	err := channel.Invoke(ctx, "/test.Echo/Echo", &wrappers.StringValue{Value: "hello"}, &wrappers.StringValue{})
	if err != nil {
		log.Printf("callers: a call with %d bytes of metadata: %v", size, err)
	}
	return status.Code(err)
}
