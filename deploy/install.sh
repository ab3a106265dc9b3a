#!/bin/sh
# Installs, upgrades or rolls back pyraft-lite in /opt/pyraft-lite: "sh install.sh VERSION" installs the wheel of that
# version from this directory. The version is optional if the directory has one wheel. See docs/operations/deployment.md.
set -eu
cd -- "$(dirname -- "$0")"
venv=/opt/pyraft-lite

if [ -n "${1-}" ]; then set -- "pyraft_lite-$1-py3-none-any.whl"; else set -- pyraft_lite-*.whl; fi
if [ $# != 1 ] || [ ! -f "$1" ]; then
    [ -f "$1" ] || echo "install.sh: there is no $1 in $PWD" >&2
    versions=$(ls | sed -n 's/^pyraft_lite-\(.*\)-py3-none-any\.whl$/\1/p' | xargs)
    echo "usage: sh install.sh VERSION; available versions: ${versions:-none}" >&2
    exit 2
fi

umask 022 # The service's user must read the code, and must not change it.
[ -e $venv/bin/pip ] || python3 -I -m venv $venv
$venv/bin/pip install "./$1[http]"
# pip skips a wheel whose version is already installed, even if it was rebuilt. The dependencies stay as they are.
$venv/bin/pip install --force-reinstall --no-deps "./$1"
