"""A command-line client of the bank."""

import asyncio

import click

import bank_pb2 as pb
from bank_pb2_grpc import BankStub
from pyraft_lite import CallError, LeaderChannel


async def run(nodes: str, words: tuple[str, ...]) -> pb.Balance:
    async with LeaderChannel(nodes, request_ids=True) as channel:
        stub = BankStub(channel)
        match words:
            case ["deposit", account, cents]:
                return await stub.Deposit(pb.DepositRequest(account=account, cents=int(cents)), timeout=30)
            case ["transfer", payer, payee, cents]:
                return await stub.Transfer(pb.TransferRequest(payer=payer, payee=payee, cents=int(cents)), timeout=30)
            case ["balance", account]:
                return await stub.GetBalance(pb.BalanceRequest(account=account), timeout=30)
    raise ValueError(f"unknown action {' '.join(words)!r}. {main.help}")


@click.command()
@click.option("--nodes", envvar="NODES", show_envvar=True, required=True, help="Addresses, as host:port,host:port.")
@click.argument("action", nargs=-1)
def main(nodes: str, action: tuple[str, ...]) -> None:
    """ACTION is "deposit ACCOUNT CENTS", "transfer PAYER PAYEE CENTS" or "balance ACCOUNT"."""
    try:
        click.echo(f"{asyncio.run(run(nodes, action)).cents} cents")
    except CallError as error:
        raise click.ClickException(f"{error.code().name}: {error.details()}") from error
    except ValueError as error:
        raise click.UsageError(str(error)) from error


if __name__ == "__main__":
    main()
