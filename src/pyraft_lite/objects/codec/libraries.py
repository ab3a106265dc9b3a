"""Tells the classes of the application from those of the standard library and of installed packages."""

import sys
from functools import lru_cache
from sysconfig import get_path

_STANDARD_FOLDER = get_path("stdlib")


def package_of(kind: type) -> str:
    """Returns the top-level package that defines a class."""
    return str(kind.__module__).partition(".")[0]


def is_standard(kind: type) -> bool:
    """Returns whether the standard library defines a class. An application's module may shadow one of its names."""
    if package_of(kind) not in sys.stdlib_module_names:
        return False
    file = _file_of(kind.__module__)
    return not file.endswith(".py") or file.startswith(_STANDARD_FOLDER)


def is_third_party(kind: type, root: type) -> bool:
    """Returns whether a class or one of its bases comes from an installed package other than that of ``root``."""
    own_packages = {package_of(each) for each in root.__mro__}
    return any(package_of(base) not in own_packages and _is_installed(base) for base in kind.__mro__)


def _is_installed(kind: type) -> bool:
    file = _file_of(kind.__module__) or _file_of(package_of(kind))
    return "-packages/" in file


@lru_cache(1024)
def _file_of(module: str) -> str:
    return getattr(sys.modules.get(module), "__file__", None) or ""
