"""Derives the package's description, its URLs and the links of the installed manual from ``repository-url``.

All settings are in pyproject.toml.
"""

import os
import re
import tomllib
from pathlib import Path

from setuptools import Distribution, setup

REPOSITORY_URL = re.compile(r"https://[\w.-]+(:\d+)?(/[\w.-]+){2,}(?<!\.git)")
# Code is matched too, so that an expression such as `handlers[0](event)` is not taken for a link.
CODE_OR_LINK = re.compile(
    r"(?P<fence>`+).+?(?P=fence)|(?P<label>!?\[[^\[\]]*\])\((?!\w+:)(?P<target>[^)]+)\)", re.DOTALL
)
CLONE_HINT = re.compile(r"\.\s+Start in the clone(?=:\n)")


def make_absolute(readme: str, repository: str, tag: str) -> str:
    """Points the README's links and images at a tag, and its install command at PyPI."""

    def replace(match: re.Match[str]) -> str:
        if match["fence"]:
            return match[0]
        label, target = match["label"], match["target"]
        view = "raw" if label.startswith("!") else "blob"
        path = f"README.md{target}" if target.startswith("#") else target
        return f"{label}({repository}/{view}/{tag}/{path})"

    readme = CLONE_HINT.sub("", readme).replace("pip install . ", "pip install pyraft-lite ")
    return CODE_OR_LINK.sub(replace, readme)


def relink(page: Path, installed: dict[Path, Path], repository: str, tag: str) -> str:
    """Returns the text of a page, with links that work where it is installed.

    ``installed`` maps the paths of files and directories in the repository to their installed paths. A link to
    anything else becomes a URL or, without a public repository, plain text that names the path.
    """

    def replace(match: re.Match[str]) -> str:
        if match["fence"] or match["target"].startswith("#"):
            return match[0]
        label = match["label"]
        path, separator, anchor = match["target"].partition("#")
        target = Path(os.path.normpath(page.parent / path))
        if target in installed:
            return f"{label}({os.path.relpath(installed[target], installed[page].parent)}{separator}{anchor})"
        if repository:
            return make_absolute(f"{label}({target}{separator}{anchor})", repository, tag)
        return f"{label.removeprefix('!')[1:-1]} (`{target}` in the repository)"

    return CODE_OR_LINK.sub(replace, page.read_text(encoding="utf-8"))


def install_data_command(repository: str, tag: str) -> type:
    """Returns a command that installs the data files, and then adjusts the links of the pages among them."""

    class InstallData(Distribution().get_command_class("install_data")):
        def run(self) -> None:
            super().run()
            installed = {}
            for directory, names in self.data_files:
                for source in map(Path, names):
                    installed[source] = Path(self.install_dir, directory, source.name)
                    installed[source.parent] = installed[source].parent
            for source, copy in installed.items():
                if source.suffix == ".md":
                    copy.write_text(relink(source, installed, repository, tag), encoding="utf-8")

    return InstallData


def main() -> None:
    """Runs setuptools with the derived metadata."""
    settings = tomllib.loads(Path("pyproject.toml").read_text(encoding="utf-8"))
    repository = settings["tool"]["pyraft-lite"]["repository-url"]
    readme = Path("README.md").read_text(encoding="utf-8")
    tag = f"v{settings['project']['version']}"
    urls = {}
    if repository != "":
        if not REPOSITORY_URL.fullmatch(str(repository)):
            raise SystemExit(
                f"pyproject.toml: repository-url is {repository!r}, but must be empty or have the form "
                '"https://HOST/OWNER/NAME", without a trailing "/" or ".git"'
            )
        readme = make_absolute(readme, repository, tag)
        urls = {
            "Source": repository,
            "Documentation": f"{repository}/blob/{tag}/docs/index.md",
            "Changelog": f"{repository}/blob/{tag}/CHANGELOG.md",
            "Issues": f"{repository}/issues",
        }
    setup(
        long_description=readme,
        long_description_content_type="text/markdown",
        project_urls=urls,
        cmdclass={"install_data": install_data_command(repository, tag)},
    )


if __name__ == "__main__":
    main()
