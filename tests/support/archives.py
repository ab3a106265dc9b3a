"""Unpacks the repository's own archives."""

import tarfile


def unpack(archive, directory):
    with tarfile.open(archive) as packed:
        packed.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12 has Python 3.11.2, which lacks it.
        packed.extractall(directory)
