"""The sink works with the standard library's writers, and only a complete snapshot is published."""

import bz2
import gzip
import io
import lzma
import pickle
import tarfile
import zipfile
from compression import zstd
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from operator import methodcaller
from types import SimpleNamespace

import pytest

from pyraft_lite import RaftError
from pyraft_lite.sim.machine import frozen
from tests.runtime.raft_cluster import Journal
from tests.runtime.single_node import single_node

DATA = b"kept" * 20_000  # Pickle passes only large buffers directly to the file.


class Stored(Journal):
    def __init__(self, persist, read):
        super().__init__()
        self.persist, self.read = persist, read

    def snapshot(self):
        return SimpleNamespace(persist=self.persist)

    def restore(self, source):
        self.commands = [self.read(source)]


def read_plain(source):
    return source.read()


def write_and_close(sink):
    with sink:
        sink.write(DATA)
    sink.close()


def close_under_wrapper(sink):
    text = io.TextIOWrapper(sink, "utf-8")
    text.writelines(DATA.decode())
    sink.close()


def write_gzip(sink):
    with gzip.open(sink, "wt") as text:
        text.write(DATA.decode())


def keep_closed(module, sink):
    with module.open(sink, "wb") as file:
        file.write(DATA)
    keep_closed.kept = file, sink


def keep_closed_archives(sink):
    with tarfile.open(fileobj=sink, mode="w|zst") as tar:
        pass
    with zipfile.ZipFile(sink, "w") as archive:
        archive.writestr("state", DATA)
    keep_closed.kept = tar, archive, sink


def keep_emptied(finish, sink):
    text = io.TextIOWrapper(sink, "utf-8")
    text.writelines(DATA.decode())
    finish(text)
    keep_emptied.kept = text, sink


def keep_closed_buffer(sink):
    with io.BufferedWriter(sink) as keep_closed_buffer.kept:
        keep_closed_buffer.kept.write(DATA)


def write_tar(sink):
    member = tarfile.TarInfo("state")
    member.size = len(DATA)
    with tarfile.open(fileobj=sink, mode="w") as archive:
        archive.addfile(member, io.BytesIO(DATA))


def read_tar(source):
    with tarfile.open(fileobj=source) as archive:
        return archive.extractfile("state").read()


def write_zip(sink):
    with zipfile.ZipFile(sink, "w") as archive:
        archive.writestr("state", DATA)


@pytest.mark.parametrize(
    ("persist", "read"),
    [
        (lambda sink: sink.write(DATA), read_plain),
        (write_and_close, read_plain),
        (close_under_wrapper, read_plain),
        (write_gzip, lambda source: gzip.GzipFile(fileobj=source).read()),
        *[(partial(keep_closed, x), lambda source, x=x: x.decompress(source.read())) for x in (gzip, bz2, lzma, zstd)],
        (keep_closed_archives, lambda source: zipfile.ZipFile(source).read("state")),
        *[(partial(keep_emptied, methodcaller(x)), read_plain) for x in ("flush", "close", "detach")],
        (keep_closed_buffer, read_plain),
        (write_tar, read_tar),
        (write_zip, lambda source: zipfile.ZipFile(source).read("state")),
        (lambda sink: pickle.dump(pickle.PickleBuffer(DATA), sink, 5), pickle.load),
    ],
)
async def test_writer_round_trips_on_a_node_and_in_the_simulator(tmp_path, persist, read):
    fsm = Stored(persist, read)
    async with single_node(tmp_path, fsm) as raft:
        await raft.snapshot()
    async with single_node(tmp_path, fsm):
        assert fsm.commands == [DATA]
    assert read(io.BytesIO(frozen(fsm))) == DATA


async def write_async(sink):
    sink.write(DATA)


def yield_data(sink):
    yield DATA


def close_and_fail(sink):
    sink.close()
    raise OSError("too late")


def write_header(error, sink):
    sink.write(b"header")
    rest = Future()
    if error is not None:
        rest.set_exception(error)
    return rest


def keep_wrapper(sink):
    keep_wrapper.text = io.TextIOWrapper(sink, "utf-8")
    keep_wrapper.text.write("buffered")


def write_after_flush(sink):
    OPEN_WRITERS.append(text := io.TextIOWrapper(sink, "utf-8"))
    print("header", file=text, flush=True)
    print("buffered", file=text)


def flush_under_wrapper(wrap, data, sink):
    OPEN_WRITERS.append(wrapper := wrap(sink))
    wrapper.write(data)
    sink.flush()


def keep_open(open_writer, mode, sink):
    OPEN_WRITERS.append(open_writer(sink, mode))


OPEN_WRITERS = []


@pytest.fixture(autouse=True)
def close_writers():
    yield
    while OPEN_WRITERS:
        with suppress(RaftError):  # The node has cancelled the snapshot.
            OPEN_WRITERS.pop().close()


def open_tar(sink, mode):
    return tarfile.open(fileobj=sink, mode=mode)


@pytest.mark.parametrize(
    ("persist", "message"),
    [
        (write_async, "plain def"),
        (lambda sink: Future(), "unfinished future"),
        (partial(write_header, None), "unfinished future"),
        (partial(write_header, OSError("the writer failed")), "the writer failed"),
        (yield_data, "plain def"),
        (lambda sink: DATA, "returned bytes and wrote nothing"),
        (lambda sink: sink.write("text"), "encode the text"),
        (lambda sink: sink.cancel(), "cancelled"),
        (lambda sink: sink.seek(0), "seek"),
        (lambda sink: sink.fileno(), "fileno"),
        (close_and_fail, "too late"),
        (keep_wrapper, "left a wrapper"),
        (write_after_flush, "left a wrapper"),
        (partial(flush_under_wrapper, partial(io.TextIOWrapper, encoding="utf-8"), "buffered"), "left a wrapper"),
        (partial(flush_under_wrapper, io.BufferedWriter, b"buffered"), "left a wrapper"),
        *[
            (partial(keep_open, x.open, mode), "left a wrapper")
            for x in (gzip, bz2, lzma, zstd)
            for mode in ("w", "wt")
        ],
        *[(partial(keep_open, open_tar, mode), "left a wrapper") for mode in ("w|", "w|gz", "w:xz", "w:zst")],
        (partial(keep_open, zipfile.ZipFile, "w"), "left a wrapper"),
    ],
)
@pytest.mark.essential
async def test_incomplete_snapshot_is_not_published(tmp_path, persist, message):
    async with single_node(tmp_path, Stored(persist, read_plain)) as raft:
        with pytest.raises(RaftError, match=message):
            await raft.snapshot()
        await raft.apply(b"next")
    assert not list((tmp_path / "snapshots").iterdir())


async def test_empty_state_is_a_valid_snapshot(tmp_path):
    async with single_node(tmp_path, Stored(lambda sink: None, read_plain)) as raft:
        assert await raft.snapshot()
