#!/bin/sh
# Prints the path of a release of Python, such as 3.14. If PATH has none, installs it in build/: by micromamba from
# conda-forge, or else by the uv in .venv.
set -eu
release=$1
folder="$PWD/build/python$release"

if "python$release" -c '' 2>/dev/null; then
    command -v "python$release"
elif command -v micromamba >/dev/null; then
    [ -x "$folder/bin/python" ] || micromamba create --yes --quiet --prefix "$folder" --channel conda-forge "python=$release" >&2
    echo "$folder/bin/python"
else
    export UV_PYTHON_INSTALL_DIR="$folder"
    .venv/bin/uv python install --quiet --no-bin "$release"
    .venv/bin/uv python find --managed-python --no-project "$release"
fi
