"""``raftadmin TARGET backup FILE``: copies the state of a cluster into a file."""

import asyncio
import os
import signal
import stat
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, cast

import click
import grpc

from grpc_lite.client.channel import Channel
from grpc_lite.client.connection import GrpcConnection
from grpc_lite.status import CallError
from grpc_lite.tls import Tls
from pyraft_lite.admin.comparison import DIFFERENT, EQUAL
from pyraft_lite.clients.leader_channel import LeaderChannel
from pyraft_lite.core.errors import RaftError, StorageError
from pyraft_lite.pb.raft_admin_pb2 import AwaitResponse, BarrierRequest
from pyraft_lite.pb.raft_admin_pb2_grpc import RaftAdminStub
from pyraft_lite.pb.raft_backup_pb2 import BackupRequest
from pyraft_lite.pb.raft_backup_pb2_grpc import RaftBackupStub
from pyraft_lite.pb.raft_status_pb2 import ClusterRequest, ClusterResponse
from pyraft_lite.pb.raft_status_pb2_grpc import RaftStatusStub
from pyraft_lite.program.flags import UserPath
from pyraft_lite.program.logs import escape_control
from pyraft_lite.program.process import run_process
from pyraft_lite.program.signals import stop_signals
from pyraft_lite.storage.backups import open_backup
from pyraft_lite.storage.files import begin_writeback, sync_directory, sync_file


@click.command("raftadmin TARGET backup")
@click.argument("file", type=UserPath())
@click.pass_obj
def backup(connection: tuple[str, Tls | None, float], file: Path) -> None:
    """Writes the state of the cluster to FILE, or to the standard output if FILE is "-", with every write that was
    acknowledged before.

    To restore it, start the empty nodes of a new cluster with --restore FILE.
    """
    if str(file) == "-" and os.isatty(1):
        raise RaftError("a terminal cannot hold a backup: name a file, or add | or >")
    try:
        run_process(_save_until_signal(*connection, file))
    except CallError as error:
        if error.code() is not grpc.StatusCode.UNIMPLEMENTED:
            raise
        step = "run raftadmin <host:port> snapshot, and copy the newest directory in that node's snapshots/"
        raise RaftError(f"nodes of hashicorp/raft and of earlier versions send no backups: {step}") from error
    except asyncio.CancelledError:
        raise click.Abort from None


async def _save_until_signal(target: str, tls: Tls | None, timeout: float, file: Path) -> None:
    stop = cast(asyncio.Task[None], asyncio.current_task()).cancel
    for each in stop_signals():
        if _is_stream(file):  # Its reader may hang.
            signal.signal(each, signal.SIG_DFL)
        else:  # No temporary file stays.
            asyncio.get_running_loop().add_signal_handler(each, stop)
    await save(target, tls, timeout, file)


async def save(target: str, tls: Tls | None, timeout: float, file: Path) -> None:
    """Writes a backup (G9). Members that are equal are asked first, and members that differ last.

    Within each group, followers come first, since a snapshot may delay the clients of a leader.

    Raises:
        CallError: No node could send it.
        StorageError: The file cannot be written.
    """
    async with LeaderChannel(target, tls=tls, is_admin=True) as channel:
        try:
            leader = await channel.wait_ready(timeout, keep=True)
        except CallError as error:
            text = f"no leader found at {target} within {timeout:g} s: {channel.failure or error}"
            raise RaftError(text) from error
        index = await _acknowledged(leader, timeout)
        status: ClusterResponse = await RaftStatusStub(leader).Cluster(ClusterRequest(), timeout=timeout)
    # Under other roles, a node of a different cluster or an empty node answers at the member's address.
    members = [each for each in status.members if not each.error and each.node.role in ("Follower", "Leader")]
    if not members:
        raise RaftError(f"no member can send a backup: {status.verdict}")
    ranks = {EQUAL: -1, DIFFERENT: 1}
    members.sort(key=lambda each: (ranks.get(each.comparison.outcome, 0), each.node.role == "Leader", each.lag))
    for number, member in enumerate(members, 1):
        try:
            async with Channel(member.address, tls) as node:
                await _receive(node, index, file)
        except CallError as error:
            if number == len(members):
                raise
            click.echo(f"{member.id} sends no backup: {error}; asking another node", err=True)
        else:
            click.echo(f"{file} holds the state of {member.id}", err=True)
            if member.comparison.outcome == DIFFERENT:
                warning = f"warning: only {member.id} could send a backup, and it has diverged"
                click.echo(escape_control(f"{warning}: {member.comparison.reason}"), err=True)
            return


async def _acknowledged(leader: GrpcConnection, timeout: float) -> int:
    """Returns an index that is committed, and follows all acknowledged writes.

    The leader's own indexes do not serve: after a restart, it has yet to learn what is committed, and to apply it.
    """
    admin = RaftAdminStub(leader)
    barrier = await admin.Barrier(BarrierRequest(), timeout=timeout)
    try:
        outcome: AwaitResponse = await admin.Await(barrier, timeout=timeout)
    except CallError as error:
        if error.code() is not grpc.StatusCode.DEADLINE_EXCEEDED:
            raise
        raise RaftError(f"the leader has not applied its log within {timeout:g} s: raise --timeout") from error
    if outcome.error:
        raise RaftError(outcome.error)
    return outcome.index


async def _receive(node: Channel, index: int, file: Path) -> None:
    """Writes the backup of a node to ``file``, as :func:`_open` explains."""
    parts = aiter(RaftBackupStub(node).Read(BackupRequest(index=index)))
    size, is_stream = (await anext(parts)).size, _is_stream(file)
    try:
        with (
            _open(file) as written,
            click.progressbar(length=size, file=sys.stderr, hidden=not sys.stderr.isatty()) as progress,
        ):
            async for part in parts:
                data = part.data  # Each access copies it.
                if is_stream:  # Its reader may be slow.
                    await asyncio.to_thread(written.write, data)
                else:
                    written.write(data)
                    begin_writeback(written, len(data))
                progress.update(len(data))
            written.flush()
            _sync(written)
    except OSError as error:
        raise StorageError(f"cannot write {file}: {error.strerror}") from error


@contextmanager
def _open(file: Path) -> Iterator[BinaryIO]:
    """Opens a temporary file, which takes the place of ``file`` if it holds a whole backup at the end.

    Opens the standard output for ``-``, and a pipe or a device itself.

    Raises:
        RaftError: A pipe or a device received only a part of the backup.
    """
    if _is_stream(file):
        try:
            with open(os.dup(1) if str(file) == "-" else file, "wb") as written:
                yield written
        except CallError as error:  # Another node would begin anew.
            raise RaftError(f"{file} received only a part of the backup: {error}") from error
        return
    target = os.path.realpath(file)  # A symbolic link stays.
    descriptor, temporary = tempfile.mkstemp(".tmp", "backup-", os.path.dirname(target))
    try:
        with open(descriptor, "wb") as written:
            yield written
        with open_backup(Path(temporary)):
            os.replace(temporary, target)
        sync_directory(Path(target).parent)
    finally:
        Path(temporary).unlink(missing_ok=True)


def _is_stream(file: Path) -> bool:
    return str(file) == "-" or (file.exists() and not file.is_file())


def _sync(file: BinaryIO) -> None:
    if stat.S_ISREG(os.fstat(file.fileno()).st_mode):
        sync_file(file.fileno())
