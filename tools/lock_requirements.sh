#!/bin/sh
# Locks the Python packages of the container image and of `make test-programs`, each by version and hash.
# `make lock` does this. Give it --upgrade to take newer releases.
set -eu
cd "$(dirname "$0")/.."
lock() {
    ${PYTHON:-.venv/bin/python} -m uv pip compile --quiet --universal --python-version "$oldest" --generate-hashes \
        --no-emit-index-url --no-annotate --custom-compile-command "make lock" "$@"
}
oldest=3.13
lock pyproject.toml --extra s3 --output-file deploy/container/requirements.txt "$@"
lock deploy/container/build-requirements.in --output-file deploy/container/build-requirements.txt "$@"
oldest=3.11
lock tests/foreign/programs/requirements.in --output-file tests/foreign/programs/requirements.txt "$@"
