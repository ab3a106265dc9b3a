"""Turns the bytes of a user's file into text."""

import webencodings


def decode_text(data: bytes, name: object) -> str:
    """Returns text in UTF-8, or in UTF-16 with a byte order mark. Line ends stay as they are.

    Raises:
        ValueError: The bytes are invalid. The message starts with ``name``.
    """
    try:
        text, _ = webencodings.decode(data, webencodings.UTF8, errors="strict")
    except UnicodeDecodeError as error:
        raise ValueError(f"{name} is not valid {error.encoding.upper()} ({error.reason}): save it as UTF-8") from None
    return text
