#!/usr/bin/env bash
# Installs the C compiler and the headers for the hot modules, where they are missing.
# Debian and Ubuntu; as root, or by sudo.
set -euo pipefail

missing=()
command -v cc >/dev/null || missing+=(gcc)
# The headers of the C library, which gcc does not install by itself.
[ -e /usr/include/stdio.h ] || missing+=(libc6-dev)
.venv/bin/python -c 'import os, sysconfig; os.stat(sysconfig.get_path("include") + "/Python.h")' 2>/dev/null ||
    missing+=(python3-dev)
((${#missing[@]})) || exit 0

echo "Installing ${missing[*]}"
as_root=()
((EUID == 0)) || as_root=(sudo)
export DEBIAN_FRONTEND=noninteractive
"${as_root[@]}" apt-get update -qq
"${as_root[@]}" apt-get install -y -qq --no-install-recommends "${missing[@]}"
