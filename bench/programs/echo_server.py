"""A bare grpc.aio server that answers ``AddWord`` at once, in a process that is tuned like a node."""

import sys

import grpc

from pyraft_lite import run_process
from raftexample.pb.example_pb2 import AddWordRequest, AddWordResponse
from raftexample.pb.example_pb2_grpc import ExampleServicer, add_ExampleServicer_to_server


class Echo(ExampleServicer):
    async def AddWord(self, request: AddWordRequest, context: object) -> AddWordResponse:
        return AddWordResponse(commit_index=len(request.word))


async def serve(address: str) -> None:
    """Serves until the process is terminated."""
    server = grpc.aio.server()
    add_ExampleServicer_to_server(Echo(), server)
    server.add_insecure_port(address)
    await server.start()
    await server.wait_for_termination()


if __name__ == "__main__":
    run_process(serve(sys.argv[1]))
