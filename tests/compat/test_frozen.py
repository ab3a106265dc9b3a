"""The program files that recorded data needs are stored once."""

from tests.compat.frozen import stored_programs


def test_no_program_is_stored_twice():
    originals = {}
    for file, content in stored_programs().items():
        assert originals.setdefault(content, file) == file, "list the newer file in copies.txt, and delete it"
