// Command balanced opens one channel to all nodes, with the given service config. For each line of its input, it calls
// AddWord once, and prints the address of the node that it called.
//
//	balanced SERVICE_CONFIG localhost:50051 localhost:50052
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"

	"google.golang.org/grpc"
	_ "google.golang.org/grpc/health" // Without this import, grpc-go ignores healthCheckConfig.
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"

	"raftpeer/pb"
)

func main() {
	var state resolver.State
	for _, address := range os.Args[2:] {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: address})
	}
	nodes := manual.NewBuilderWithScheme("nodes")
	nodes.InitialState(state)
	config := grpc.WithDefaultServiceConfig(os.Args[1])
	channel, err := grpc.Dial("nodes:///", grpc.WithInsecure(), grpc.WithResolvers(nodes), config)
	if err != nil {
		log.Fatalf("balanced: %v", err)
	}
	client := pb.NewExampleClient(channel)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var called peer.Peer
		request := &pb.AddWordRequest{Word: lines.Text()}
		if _, err := client.AddWord(context.Background(), request, grpc.WaitForReady(true), grpc.Peer(&called)); err != nil {
			log.Printf("balanced: %v", err)
		}
		fmt.Println(called.Addr)
	}
}
