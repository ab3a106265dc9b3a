"""A node of the bank: a state machine in memory, its snapshots, and its gRPC methods."""

import json
from collections import deque
from collections.abc import Iterator
from typing import BinaryIO, NamedTuple

import click
import grpc
from google.protobuf.message import DecodeError
from grpc.aio import ServicerContext

import bank_pb2 as pb
from bank_pb2_grpc import BankServicer, BankStub, add_BankServicer_to_server
from pyraft_lite import Entry, Node, NodeOptions, Program, Raft, Sink, node_program, request_id

REQUEST_ID_TTL = 600 * 10**9
"""Nanoseconds for which a retry gets the first result. Clients must give up sooner, and all nodes need one value."""


class Result(NamedTuple):
    cents: int = 0
    error: str = ""


class Accounts:
    """The state machine. Every node applies the same commands in the same order, on one thread."""

    def __init__(self) -> None:
        self._balances: dict[str, int] = {}
        self._results: dict[bytes, Result] = {}  # By request id.
        self._expiries: deque[tuple[int, bytes]] = deque()  # The oldest first.

    def balance(self, account: str) -> int:
        """Runs beside ``apply``. One lookup needs no lock, but a sum of several accounts would."""
        return self._balances.get(account, 0)

    def apply(self, entry: Entry) -> Result:
        """Depends only on the state and the entry. It returns errors, since an exception would stop every node."""
        self._expire_ids(entry.appended_at)
        if entry.extensions in self._results:
            return self._results[entry.extensions]
        result = self._run(entry.data)
        if entry.extensions:  # Otherwise the command has no request id.
            self._results[entry.extensions] = result
            self._expiries.append((entry.appended_at + REQUEST_ID_TTL, entry.extensions))
        return result

    def _run(self, data: bytes) -> Result:
        try:
            command = pb.Command.FromString(data)
        except DecodeError:
            return Result(error="malformed command")
        match command.WhichOneof("kind"):
            case "deposit":
                return self._deposit(command.deposit)
            case "transfer":
                return self._transfer(command.transfer)
        return Result(error="unknown command")

    def _deposit(self, request: pb.DepositRequest) -> Result:
        self._balances[request.account] = self.balance(request.account) + request.cents
        return Result(self.balance(request.account))

    def _transfer(self, request: pb.TransferRequest) -> Result:
        available = self.balance(request.payer)
        if available < request.cents:  # Check first: nothing undoes half a command.
            return Result(error=f"{request.payer!r} has only {available} cents")
        if request.payer != request.payee:
            received = self.balance(request.payee) + request.cents
            # One update, so that no read finds the money in neither account.
            self._balances.update({request.payer: available - request.cents, request.payee: received})
        return Result(self.balance(request.payer))

    def _expire_ids(self, now: int) -> None:
        for _ in range(2):  # More than a command adds, but never a long pause.
            if self._expiries and self._expiries[0][0] <= now:
                _, expired = self._expiries.popleft()
                del self._results[expired]

    def snapshot(self) -> "Snapshot":
        """Copies the state, since commands continue during ``persist``. Mutable values would need a deep copy."""
        return Snapshot(self._balances.copy(), self._results.copy(), self._expiries.copy())

    def restore(self, source: BinaryIO) -> None:
        """Replaces the whole state with the output of ``persist``."""
        state = Snapshot({}, {}, deque())
        for line in source:
            match json.loads(line):
                case ["balance", account, cents]:
                    state.balances[account] = cents
                case ["request", hex_id, expiry, result]:
                    state.results[bytes.fromhex(hex_id)] = Result(*result)
                    state.expiries.append((expiry, bytes.fromhex(hex_id)))
                case [kind, *_]:
                    raise ValueError(f"the snapshot has a record of the unknown kind {kind!r}")
        self._balances, self._results, self._expiries = state


class Snapshot(NamedTuple):
    balances: dict[str, int]
    results: dict[bytes, Result]
    expiries: deque[tuple[int, bytes]]

    def content(self) -> Iterator[tuple[str, bytes]]:
        """Yields the records, which replicas also compare. One large ``json.dumps`` would delay Raft's heartbeats."""
        for account, cents in self.balances.items():
            yield "balances", json.dumps(["balance", account, cents]).encode()
        for expiry, key in self.expiries:
            yield "request ids", json.dumps(["request", key.hex(), expiry, self.results[key]]).encode()

    def persist(self, sink: Sink) -> None:
        for _, record in self.content():
            sink.write(record + b"\n")


class Bank(BankServicer):
    """On a follower, ``apply`` and ``read_index`` raise NotLeaderError, and the node forwards the call."""

    def __init__(self, raft: Raft, accounts: Accounts) -> None:
        self._raft = raft
        self._accounts = accounts

    async def Deposit(self, request: pb.DepositRequest, context: ServicerContext) -> pb.Balance:
        return await self._write(pb.Command(deposit=request), context)

    async def Transfer(self, request: pb.TransferRequest, context: ServicerContext) -> pb.Balance:
        return await self._write(pb.Command(transfer=request), context)

    async def GetBalance(self, request: pb.BalanceRequest, context: ServicerContext) -> pb.Balance:
        await self._raft.read_index()  # Makes the read linearizable.
        return pb.Balance(cents=self._accounts.balance(request.account))

    async def _write(self, command: pb.Command, context: ServicerContext) -> pb.Balance:
        applied = await self._raft.apply(command.SerializeToString(), extensions=request_id(context))
        result: Result = applied.response
        if result.error:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, result.error)
        return pb.Balance(cents=result.cents)


@click.command(cls=Program)
@node_program(version="1.0")
async def main(options: NodeOptions) -> None:
    """Runs one node of the bank."""
    accounts = Accounts()
    async with Node(options, accounts) as node:
        node.compare_replicas(Snapshot.content)
        node.add_service("bank.v1.Bank", Bank(node.raft, accounts), add_BankServicer_to_server, forward=BankStub)
        await node.run()


if __name__ == "__main__":
    main()
