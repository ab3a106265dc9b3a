"""SQLAlchemy and Alembic on a ``SqliteFSM``. ``docs/services/orm.md`` is the guide."""

from importlib.util import find_spec as _find_spec

if _find_spec("sqlalchemy") is None:
    raise ModuleNotFoundError("OrmFSM needs SQLAlchemy 2: install pyraft-lite[orm]", name="sqlalchemy")

from pyraft_lite.sqlite.orm.connection import OrmConnection
from pyraft_lite.sqlite.orm.fsm import OrmFSM

__all__ = ["OrmConnection", "OrmFSM"]
