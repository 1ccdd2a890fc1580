"""A wheel to upgrade to: the package of the virtual machine, with a higher version."""

from pathlib import Path
from zipfile import ZipFile

from meteora import __version__
from tests.deploy.platforms.machine import BUILT

NEXT_VERSION = "99.0.0"

_UNCHECKED = (1).to_bytes(4, "little")
"""Flags of bytecode that is valid whatever the time of its source (PEP 552). The machine compiles slowly."""


def build_next_wheel(folder: Path) -> Path:
    (info,) = BUILT.glob("system/opt/meteora/lib/*/site-packages/meteora_kv-*.dist-info")
    site, release = info.parent, f"meteora_kv-{NEXT_VERSION}"
    files = {str(each.relative_to(site)): each.read_bytes() for each in site.glob("meteora/**/*") if each.is_file()}
    for name in ("METADATA", "WHEEL", "entry_points.txt"):
        files[f"{release}.dist-info/{name}"] = (info / name).read_bytes()
    for name in ("meteora/__init__.py", f"{release}.dist-info/METADATA"):
        files[name] = files[name].replace(__version__.encode(), NEXT_VERSION.encode(), 1)
    path = folder / f"{release}-py3-none-any.whl"
    with ZipFile(path, "w") as wheel:
        for name, content in files.items():
            if not name.startswith("meteora/__pycache__/__init__."):
                wheel.writestr(name, content[:4] + _UNCHECKED + content[8:] if name.endswith(".pyc") else content)
        wheel.writestr(f"{release}.dist-info/RECORD", "".join(f"{name},,\n" for name in wheel.namelist()))
    return path
