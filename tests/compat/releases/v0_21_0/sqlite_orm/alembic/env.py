"""Connects the alembic command to a plain file. Nodes never run this script."""

from alembic import context
from sqlalchemy import create_engine

from devices import Base


def include_name(name, kind, parents):
    return not (kind == "table" and name.startswith("_raft_"))


with create_engine(context.config.get_main_option("sqlalchemy.url")).begin() as connection:
    context.configure(connection, target_metadata=Base.metadata, render_as_batch=True, include_name=include_name)
    context.run_migrations()
