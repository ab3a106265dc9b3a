"""The tags that start the arrays of an encoded state. Their numbers and layouts are permanent.

Each comment lists the elements after the tag. ``docs/contributing/formats.md`` has the specification.
"""

REFERENCE = 0  # the number of an object
LIST = 1  # *items
TUPLE = 2  # *items
SET = 3  # *items, sorted
FROZENSET = 4  # *items, sorted
PAIRS = 5  # key, value, key, value, ...
INTEGER = 6  # bytes in big-endian two's complement
TEXT = 7  # bytes in UTF-8 with surrogates
NAME = 8  # module, qualified name
MEMBER = 9  # enum class, name or value
ZONE = 10  # the key of a ZoneInfo
FACTORY = 11  # class, field, depth of the defaultdict in the field's default
SHAPE = 12  # class, declared fields, attribute names, *attribute values
NEW = 13  # class, arguments of __new__, state, items, pairs[, state setter]
CALL = 14  # function, arguments, state, items, pairs[, state setter]
CHUNKS = 15  # the tag of a container, *numbers of the parts with its items
DICT = 16  # starts no array: it follows CHUNKS if the parts are maps
EMPTY = 17  # the class of an object whose contents are deferred
WITH_CONTENTS = 18  # value, *numbers of the parts with the deferred contents

FIRST_DEFINITION = 32
"""Each NAME, MEMBER, ZONE, FACTORY and SHAPE defines the next tag from here on. Only a shape's tag has elements."""
