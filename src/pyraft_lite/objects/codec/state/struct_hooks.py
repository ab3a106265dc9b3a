"""Restores Structs that have a ``__post_init__``.

The hook runs once, on the stored objects. Afterwards, those that it can reach have their stored attributes and items
again. If many Structs reach the same objects, a checkpoint for each would take quadratic time, so the remaining hooks
run at the end of the restore, and share one.
"""

from typing import Any

from pyraft_lite.objects.codec.adapters.struct import build_without_hook, copy_with, set_fields
from pyraft_lite.objects.codec.records import info_of
from pyraft_lite.objects.codec.state.checkpoint import Checkpoint, Restore, are_immutable


class StructRestorer:
    """Builds the Structs of one state."""

    def __init__(self, restore: Restore) -> None:
        self._restore = restore
        self._samples: dict[type, Any] = {}  # Copying one makes a Struct without running its hook.
        self._deferred: list[tuple[Any, dict[str, Any]]] = []

    def restore(self, kind: Any, fields: dict[str, Any]) -> Any:
        """Returns a Struct with these fields. Its hook may not run until :meth:`run_deferred`."""
        if are_immutable(fields.values()):
            return self._construct(kind, fields)
        if self._restore.work > self._restore.linear_work and kind in self._samples:
            return self._defer(kind, fields)
        self.run_deferred()  # This hook may use their results.
        checkpoint = Checkpoint(self._restore, fields.values())
        self._samples[kind] = new = self._construct(kind, fields)
        checkpoint.roll_back()
        return new

    def run_deferred(self) -> None:
        if not self._deferred:
            return
        checkpoint = Checkpoint(self._restore, [fields for _, fields in self._deferred])
        results = []
        for struct, fields in self._deferred:
            try:
                struct.__post_init__()
            except Exception as error:
                self._note_failure(struct, error)
            results.append((struct, info_of(type(struct)).attributes(set_fields(struct, fields))))
        checkpoint.roll_back()
        for struct, fields in results:  # A hook may compute a field that the snapshot lacks.
            set_fields(struct, fields)
        self._deferred.clear()

    def _construct(self, kind: Any, fields: dict[str, Any]) -> Any:
        try:
            new = kind(**fields)
        except Exception as error:
            new = build_without_hook(kind, fields)
            self._note_failure(new, error)
        return set_fields(new, fields)

    def _defer(self, kind: Any, fields: dict[str, Any]) -> Any:
        new, info = copy_with(self._samples[kind], fields), info_of(kind)
        for name in info.fields.keys() - fields.keys():
            info.assign(new, name, info.default_for(new, name))
        self._deferred.append((new, fields))
        return new

    def _note_failure(self, struct: Any, error: Exception) -> None:
        if isinstance(error, MemoryError):
            raise error
        text = f"its __post_init__ raised {error!r}, so the restore skips that hook: make it accept stored values"
        self._restore.warn(struct, text)
