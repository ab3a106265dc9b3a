"""Encodes the state by its actual values: for snapshots, for digests, and for display.

Theory of operation
-------------------

A node that restores a snapshot must behave like a node that has applied the whole log. Commands can observe the class
of a value, the order of a dict, and whether two fields share a list. Annotations describe none of that reliably, so
this package walks the values. ``StateCodec`` (``codec.py``) is the entry point for snapshots, and
``docs/contributing/formats.md`` specifies the bytes.

Encoding. The ``Encoder`` writes MessagePack arrays that start with one of the ``tags``. It stores a plain object by
its attributes, and any other object through the hooks of ``pickle`` (``reduction.py``). It numbers the objects as it
meets them, so a second occurrence becomes a reference. The numbers are implicit: the ``Decoder`` must count the same
objects in the same order.

Decoding. The reader may run a different version of the application. ``field_changes.py`` maps the stored fields to the
current ones, and gives new fields their defaults. An unknown field is dropped only if the class declares it as
removed, or if the writer has marked it as holding only defaults. An unknown class becomes a stand-in, and the restore
fails only if the finished state still contains one.

Hooks. A restore runs the methods of containers (``filling.py``, ``counter_hooks.py``) and the ``__post_init__`` of
Structs (``struct_hooks.py``). A ``checkpoint`` reverts their changes to stored values.

Trials. A value may encode but fail to decode, which would show only at a restart, after the log has been compacted. So
``trial.py`` decodes copies early: a sample after the first calls of each command, and a snapshot with a library's
hooks before it is written. A failed sample causes a warning, and a failed snapshot is not stored. A trial must not
affect the running program, so a node abandons it before any hook of the application (``own_hooks.py``). The test tools
run those hooks, unless they may have ``effects``. An abandoned trial is inconclusive, and is not a failure.

Digests. Equal states can have different snapshots, for example if only one of them shares an object. State checks
therefore use a separate walk, ``digests.py``, which ignores identity and the order of sets. During an upgrade,
``definitions.py`` tells a changed class from a changed value.

Foreign objects. An object of an installed package that declares no fields is *foreign*. A snapshot stores it like any
other object, but its attributes may include a cache that a query has filled on one node. ``foreign.py`` therefore
digests only its public value, and keeps a second checksum of its stored form. A different digest is a divergence. If
only the second checksum differs, the field is reported as not compared, and causes no repair.

Example: a new version adds the field ``tries: int = 0`` to ``Job``, and is then rolled back.

1. The new version restores an old snapshot. The stored fields of ``Job`` lack ``tries``, so each job gets the default.
2. It takes a snapshot. Every job still has 0 tries, so the encoder marks ``Job.tries``.
3. The old version restores that snapshot, and drops the marked field. Had a command changed ``tries`` in any job, there
   would be no mark, and the restore would fail rather than lose the value.
"""
