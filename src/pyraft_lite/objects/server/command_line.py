"""The command line of a node of a replicated class."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import click

from pyraft_lite.node.options import NodeOptions
from pyraft_lite.node.program import node_flags, options_flags
from pyraft_lite.objects.base import Base
from pyraft_lite.objects.server.serving import run
from pyraft_lite.program.flags import Address, NodeId, Program, UserPath, add_flags


def run_program(kind: type[Base]) -> None:
    """See :func:`~pyraft_lite.objects.start.serve`."""

    _command(kind, node_flags(apply_on_loop=True)(partial(run, kind)))()


def read_options(kind: type[Base], arguments: Sequence[str]) -> NodeOptions:
    """Returns the options of a node for the arguments that its program accepts.

    Raises:
        ValueError: An argument is unknown or invalid.
    """
    command = _command(kind, options_flags(apply_on_loop=True)(lambda options: options))
    try:
        options: NodeOptions = command.main(arguments, kind.__name__, standalone_mode=False, auto_envvar_prefix=None)
    except click.ClickException as error:
        raise ValueError(error.format_message()) from None
    return options


def _command(kind: type[Base], main: Callable[..., Any]) -> click.Command:
    parameters = (
        click.argument("address", type=Address(), envvar="RAFT_ADDRESS"),
        click.option("--data", "directory", type=UserPath(), required=True, help="The directory for the node's data."),
        click.option("--bootstrap", is_flag=True, help="Begin a new cluster with this node."),
        click.option(
            "--id", "node_id", type=NodeId(), help="The node's id in the cluster; never change it.  [ADDRESS]"
        ),
    )
    text = f"Runs a node of {kind.__name__} that peers and clients reach at ADDRESS."
    decorate = click.command(kind.__name__, cls=Program, help=text, context_settings={"show_default": True})
    return decorate(add_flags(main, *parameters))
