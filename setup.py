"""Derives the package's description and URLs from ``repository-url``. All settings are in pyproject.toml."""

import re
import tomllib
from pathlib import Path

from setuptools import setup

REPOSITORY_URL = re.compile(r"https://[\w.-]+(:\d+)?(/[\w.-]+){2,}(?<!\.git)")
# Code is matched too, so that an expression such as `handlers[0](event)` is not taken for a link.
CODE_OR_LINK = re.compile(
    r"(?P<fence>`+).+?(?P=fence)|(?P<label>!?\[[^\[\]]*\])\((?!\w+:)(?P<target>[^)]+)\)", re.DOTALL
)
PLACEHOLDER_HINT = re.compile(r"\.\s+Replace\s+`REPOSITORY_URL`.+?(?=:\n)", re.DOTALL)


def make_absolute(readme: str, repository: str, tag: str) -> str:
    """Points the README's links and images at a tag, and its install command at PyPI."""

    def replace(match: re.Match[str]) -> str:
        if match["fence"]:
            return match[0]
        label, target = match["label"], match["target"]
        view = "raw" if label.startswith("!") else "blob"
        path = f"README.md{target}" if target.startswith("#") else target
        return f"{label}({repository}/{view}/{tag}/{path})"

    readme = PLACEHOLDER_HINT.sub("", readme).replace('"pyraft-lite @ git+REPOSITORY_URL"', "pyraft-lite")
    return CODE_OR_LINK.sub(replace, readme)


def main() -> None:
    """Runs setuptools with the derived metadata."""
    settings = tomllib.loads(Path("pyproject.toml").read_text(encoding="utf-8"))
    repository = settings["tool"]["pyraft-lite"]["repository-url"]
    readme = Path("README.md").read_text(encoding="utf-8")
    urls = {}
    if repository != "":
        if not REPOSITORY_URL.fullmatch(str(repository)):
            raise SystemExit(
                f"pyproject.toml: repository-url is {repository!r}, but must be empty or have the form "
                '"https://HOST/OWNER/NAME", without a trailing "/" or ".git"'
            )
        tag = f"v{settings['project']['version']}"
        readme = make_absolute(readme, repository, tag)
        urls = {
            "Source": repository,
            "Documentation": f"{repository}/blob/{tag}/docs/index.md",
            "Changelog": f"{repository}/blob/{tag}/CHANGELOG.md",
            "Issues": f"{repository}/issues",
        }
    setup(long_description=readme, long_description_content_type="text/markdown", project_urls=urls)


if __name__ == "__main__":
    main()
