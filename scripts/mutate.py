"""Runs mutmut on a copy of the working tree, with operators that resemble the bugs of edge cases."""

import os
import shutil
import signal
import subprocess
import threading
from collections import Counter
from collections.abc import Iterator
from configparser import ConfigParser
from contextlib import suppress
from pathlib import Path

import click
import libcst as cst
import libcst.matchers as m
from mutmut.__main__ import cli as mutmut
from mutmut.configuration import reset_config
from mutmut.mutation.data import SourceFileMutationData
from mutmut.mutation.diff_apply import get_diff_for_mutant
from mutmut.mutation.mutators import mutation_operators
from mutmut.stats import status_by_exit_code
from mutmut.workers import isolation

BUILT_IN_OPERATORS = "number", "name", "operator", "if_expression"
"""mutmut's other operators change messages, or cause errors that any test would notice."""

FIELD = m.Attribute() | m.Subscript()
EFFECT = m.Expr(m.Call() | m.Await()) | m.Assign([m.AssignTarget(FIELD)]) | m.AugAssign() | m.Del()
JUMP = m.SimpleStatementLine([m.Return() | m.Raise() | m.Continue() | m.Break()])
MIN_OR_MAX = m.Call(m.Name("min") | m.Name("max"), [m.Arg(keyword=None, star=""), m.Arg(keyword=None, star="")])

WRAPPERS = "property", "contextlib.contextmanager", "contextmanager", "asynccontextmanager"

PYTEST_OPTIONS = (
    "--tb=line",
    "-k=not the_bug and not known_bug",  # These tests edit the source of a function, which mutmut has replaced.
)


def delete_statement(line: cst.SimpleStatementLine) -> Iterator[cst.CSTNode]:
    """Deletes a statement that has an effect. Without the assignment of a local variable, any test would fail."""
    if m.matches(line.body[0], EFFECT):
        yield line.with_changes(body=[cst.Pass()])


def drop_condition(branch: cst.If) -> Iterator[cst.CSTNode]:
    """Takes a branch always, or never."""
    yield branch.with_changes(test=cst.Name("True"))
    if m.matches(branch.body.body[-1], JUMP):  # The other statements of a branch are deleted one by one.
        yield branch.with_changes(test=cst.Name("False"))


def drop_operand(node: cst.BaseExpression) -> Iterator[cst.CSTNode]:
    """Keeps one side of ``and``, ``or``, ``min`` or ``max``."""
    operands = []
    if isinstance(node, cst.BooleanOperation):
        operands = [node.left, node.right]
    elif isinstance(node, cst.Call) and m.matches(node, MIN_OR_MAX):
        operands = [each.value for each in node.args]
    for operand in operands:
        yield operand.with_changes(lpar=[cst.LeftParen()], rpar=[cst.RightParen()])


class Undecorate(cst.CSTTransformer):
    """Spells ``@property`` as ``name = property(name)``, and so on, because mutmut skips decorated functions."""

    def leave_FunctionDef(self, _: cst.FunctionDef, function: cst.FunctionDef) -> cst.FlattenSentinel | cst.FunctionDef:
        names = [cst.Module([]).code_for_node(each.decorator) for each in function.decorators]
        if len(names) != 1 or names[0] not in WRAPPERS:
            return function
        wrapping = cst.parse_statement(f"{function.name.value} = {names[0]}({function.name.value})")
        return cst.FlattenSentinel([function.with_changes(decorators=[]), wrapping])


def stop_after(pid: int, seconds: float) -> None:
    """Limits the time of a mutant. mutmut's own function would also signal a different process that reuses the id."""

    def stop() -> None:
        with suppress(ChildProcessError):
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)  # Raises unless it is still our child.
            os.kill(pid, signal.SIGXCPU)

    timer = threading.Timer(seconds, stop)
    timer.daemon = True
    timer.start()


def copy_tree(copy: Path, modules: list[Path], pytest_arguments: tuple[str, ...], jobs: int, timeout: int) -> None:
    """Copies the working tree, and adds mutmut's settings."""
    listed = subprocess.check_output(["git", "ls-files", "--cached", "--others", "--exclude-standard"], text=True)
    files = [Path(name) for name in listed.splitlines() if os.path.isfile(name)]
    shutil.rmtree(copy, ignore_errors=True)
    for file in files:
        (copy / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(file, copy / file)
    for module in modules:
        (copy / module).write_text(cst.parse_module(module.read_text()).visit(Undecorate()).code)

    settings = ConfigParser()
    settings["mutmut"] = {
        "source_paths": "src",
        "also_copy": "\n".join({file.parts[0] for file in files} - {"src"}),
        "only_mutate": "\n".join(map(str, modules)),
        "do_not_mutate_patterns": r"^\s*(logger\.|assert |\S*\.log_(message|state)\()",
        "pytest_add_cli_args_test_selection": "\n".join(pytest_arguments),
        "pytest_add_cli_args": "\n".join([*PYTEST_OPTIONS, f"--timeout={timeout}"]),
        "pytest_add_cli_args_stats_run": f"--numprocesses={jobs}",
        "pytest_add_cli_args_clean_run": "--collect-only",  # The run that times the tests has just passed.
        "process_isolation": "forkserver",  # A process that has used grpcio must not fork.
        "timeout_multiplier": "3",
        "timeout_constant": str(timeout),
        "use_git_change_detection": "false",
    }
    with (copy / "setup.cfg").open("w") as file:
        settings.write(file)


def report(module: Path) -> list[str]:
    """Prints the survivors among a module's mutants, and returns their names."""
    results = SourceFileMutationData(path=module)
    results.load()
    outcomes = {name: status_by_exit_code[code] for name, code in results.exit_code_by_key.items() if code is not None}
    survivors = [name for name, outcome in outcomes.items() if outcome in ("survived", "no tests", "suspicious")]
    counts = ", ".join(f"{count} {outcome}" for outcome, count in Counter(outcomes.values()).most_common())
    print(f"== {module}: {len(outcomes)} mutants: {counts}")
    for name in survivors:
        print(f"{name.rpartition('.')[2]}: {outcomes[name]}")
        for line in get_diff_for_mutant(name, path=module).splitlines()[2:]:
            if line.startswith(("+", "-")):
                print(f"    {line[0]} {line[1:].strip()}")
    return survivors


@click.command(context_settings={"ignore_unknown_options": True})
@click.argument("path", type=click.Path(exists=True, path_type=Path))
@click.argument("tests", nargs=-1, required=True)
@click.option("--again", is_flag=True, help="Try only the survivors of the last run, whose code must be unchanged.")
@click.option("--jobs", type=int, default=os.process_cpu_count(), help="The mutants that run at once.")
@click.option("--timeout", default=10, show_default=True, help="The seconds after which a test counts as hanging.")
def main(path: Path, tests: tuple[str, ...], again: bool, jobs: int, timeout: int) -> None:
    """Plants small bugs in PATH, a module or a folder in src/, and prints those that TESTS miss.

    TESTS are arguments for pytest. Each mutant runs only those tests that call its function in pytest's own process.
    """
    if not path.resolve().is_relative_to(Path("src").resolve()):
        raise click.BadParameter(f"{path} is not a module or a folder in src/", param_hint="PATH")
    path = path.resolve().relative_to(Path.cwd())
    modules = sorted(path.rglob("*.py")) if path.is_dir() else [path]
    copy = Path("build/mutants", "-".join(path.parts)).resolve()
    survivors = copy.with_name(f"{copy.name}.survivors")
    names = survivors.read_text().split() if again and survivors.exists() else []
    if again and not names:
        raise click.UsageError(f"no previous run has left survivors in {path}: omit --again")
    copy_tree(copy, modules, tests, jobs, timeout)
    os.chdir(copy)
    reset_config()  # The import has read the settings of the previous directory.

    mutation_operators[:] = [
        *(each for each in mutation_operators if each[1] in BUILT_IN_OPERATORS),
        (cst.SimpleStatementLine, "statement", delete_statement),
        (cst.If, "condition", drop_condition),
        (cst.BaseExpression, "operand", drop_operand),
    ]
    isolation.register_timeout = stop_after
    os.environ["PYTHONPATH"] = str(copy / "mutants/src")  # So that the programs that tests start have the mutant too.
    mutmut(["run", f"--max-children={jobs}", *names], standalone_mode=False)
    survivors.write_text("".join(f"{name}\n" for module in modules for name in report(module)))


if __name__ == "__main__":
    main()
