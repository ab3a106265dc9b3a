"""raft-example imports a file of words only if it keeps the longest ones, unchanged."""

from io import BytesIO

import pytest

from raftexample.application import WordTracker
from tests.e2e.harness import ALONE, Cluster
from tests.support.programs import run_program


def rejection_of(content, directory):
    (words := directory / "words.txt").write_bytes(content)
    flags = "--raft_id=a", f"--raft_data_dir={directory}", f"--restore={words}", "--restore_format=state"
    result = run_program("raft_example", *flags)
    assert result.returncode == 1
    assert [*directory.iterdir()] == [words]
    return result.stderr.partition(f"cannot import {words}: ")[2]


@pytest.mark.parametrize("text", ["ant\nbee\ncat\ndragonfly\n", "a\nbbbb\nccccc", "\nant", "ant\n\n\n\nbee"])
@pytest.mark.essential
def test_a_list_that_would_lose_words_is_rejected(text, tmp_path):
    assert rejection_of(text.encode(), tmp_path).startswith("want at most three words")


@pytest.mark.parametrize(
    ("line_end", "encoding", "cause"),
    [
        ("\r\n", "utf-8", "carriage return"),
        ("\r", "utf-8", "carriage return"),
        ("\n", "utf-8-sig", "byte order mark"),
        ("\n", "cp1252", "not valid UTF-8"),
        ("\n", "utf-16", "it is UTF-16"),
    ],
)
@pytest.mark.essential
def test_a_list_whose_words_would_change_is_rejected_with_the_cause(line_end, encoding, cause, tmp_path):
    assert cause in rejection_of(line_end.join(["zevenhonderd", "één", ""]).encode(encoding), tmp_path)


def test_a_snapshot_of_go_keeps_such_characters():
    (tracker := WordTracker()).restore(BytesIO(b"\xef\xbb\xbfant\nb\xff\nc\r"))
    assert tracker.words == ("\ufeffant", "b\ufffd", "c\r")


def test_three_ordered_words_are_imported_and_a_restart_ignores_the_file(tmp_path):
    words = tmp_path / "words.txt"
    for text in "dragonfly\ufffd\nant\nbee\n\n", "a\nbb\nccc\ndddd\n":
        words.write_text(text)
        with Cluster(tmp_path / "data", ["a"], ALONE) as cluster:
            cluster.start("a", "--restore", str(words), "--restore_format", "state")
            cluster.leader()
            assert list(cluster.words("a")) == ["dragonfly\ufffd", "ant", "bee"]
