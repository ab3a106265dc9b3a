// Package example is the Example service, which clients talk to.
package example

import (
	"context"

	"github.com/Jille/raft-grpc-leader-rpc/rafterrors"
	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"raftpeer/pb"
	"raftpeer/state"
)

// Register adds the Example service to a server.
func Register(server *grpc.Server, node *raft.Raft, machine state.Machine) {
	pb.RegisterExampleServer(server, &service{node: node, machine: machine})
}

type service struct {
	pb.UnimplementedExampleServer // of what this project has added
	node                          *raft.Raft
	machine                       state.Machine
}

func (s *service) AddWord(_ context.Context, request *pb.AddWordRequest) (*pb.AddWordResponse, error) {
	future := s.node.Apply([]byte(request.Word), 0)
	if err := future.Error(); err != nil {
		return nil, rafterrors.MarkRetriable(err)
	}
	return &pb.AddWordResponse{CommitIndex: future.Index()}, nil
}

func (s *service) GetWords(context.Context, *pb.GetWordsRequest) (*pb.GetWordsResponse, error) {
	return &pb.GetWordsResponse{ReadAtIndex: s.node.AppliedIndex(), BestWords: s.machine.Words()}, nil
}
