"""A node on SQLite whose settings and overridden methods must not affect ``raftadmin sql``."""

import os
import signal

import click

from pyraft_lite import Node, Program, node_program
from pyraft_lite.sqlite import SqliteFSM
from pyraft_lite.sqlite.cluster.admin_service import AdminService

SCHEMA = """
    CREATE TABLE items (id INTEGER PRIMARY KEY, value);
    CREATE TABLE parts (item REFERENCES items ON DELETE CASCADE);
    CREATE TABLE audit (item);
    CREATE TRIGGER deleted AFTER DELETE ON items BEGIN INSERT INTO audit VALUES (old.id); END;
"""


class Store(SqliteFSM):
    migrations = (SCHEMA,)
    max_transaction_time = float(os.environ.get("MAX_TRANSACTION_TIME", "3600"))

    def configure(self, db):
        db.row_factory = lambda cursor, row: {"row": row}
        db.text_factory = lambda data: "decoded by the application"

    def execute(self, *_):
        raise AssertionError("the library has called a method of the application")

    transaction = read = query = submit = execute


def die_after_a_write_if_present(file):
    write = AdminService.Write

    async def write_and_die(*arguments):
        response = await write(*arguments)
        if file.exists():
            file.unlink()
            os.kill(os.getpid(), signal.SIGKILL)
        return response

    AdminService.Write = write_and_die


@click.command(cls=Program)
@node_program()
async def main(options):
    die_after_a_write_if_present(options.directory.parent / "die")
    async with Node(options, Store()) as node:
        await node.run()


if __name__ == "__main__":
    main()
