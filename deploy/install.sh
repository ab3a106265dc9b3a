#!/bin/sh
# Installs, upgrades or rolls back pyraft-lite in /opt/pyraft-lite: "sh install.sh VERSION" installs the wheel of that
# version from this directory. The version is optional if the directory has one wheel. See docs/operations/deployment.md.
# A new environment uses the interpreter that PYTHON names, or python3.
set -eu
cd -- "$(dirname -- "$0")"
venv=/opt/pyraft-lite
python=${PYTHON:-python3}

if [ -n "${1-}" ]; then set -- "pyraft_lite-$1-py3-none-any.whl"; else set -- pyraft_lite-*.whl; fi
if [ $# != 1 ] || [ ! -f "$1" ]; then
    [ -f "$1" ] || echo "install.sh: there is no $1 in $PWD" >&2
    versions=$(ls | sed -n 's/^pyraft_lite-\(.*\)-py3-none-any\.whl$/\1/p' | xargs)
    echo "usage: sh install.sh VERSION; available versions: ${versions:-none}" >&2
    exit 2
fi

is_old() { "$1" -I -c 'import sys; sys.exit(sys.version_info >= (3, 11))' 2>/dev/null; }
has_packages() { "$1" -I -c 'import os, sys, sysconfig; sys.exit(not os.listdir(sysconfig.get_path("purelib")))' 2>/dev/null; }

umask 022 # The service's user must read the code, and must not change it.
if is_old $venv/bin/python || ! $venv/bin/pip --version >/dev/null 2>&1; then
    if ! "$python" -I -c '' 2>/dev/null || is_old "$python"; then
        echo "install.sh: $python is missing or too old: pyraft-lite needs Python 3.11 or newer; set PYTHON to its path" >&2
        exit 1
    fi
    # venv would keep the links to the previous interpreter. An environment that only lacks pip keeps its packages.
    if is_old $venv/bin/python || { [ -e $venv/pyvenv.cfg ] && ! has_packages $venv/bin/python; }; then
        echo "install.sh: replacing the unusable environment in $venv; install your own packages again" >&2
        rm -rf $venv/bin $venv/include $venv/lib $venv/lib64 $venv/pyvenv.cfg
    fi
    "$python" -I -m venv $venv
fi
$venv/bin/pip install "./$1[http]"
# pip skips a wheel whose version is already installed, even if it was rebuilt. The dependencies stay as they are.
$venv/bin/pip install --force-reinstall --no-deps "./$1"
