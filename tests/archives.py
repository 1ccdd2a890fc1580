"""Archives that the repository holds or makes."""

import tarfile
from pathlib import Path


def extract(tar: tarfile.TarFile, folder: Path) -> None:
    """Python 3.12 warns of an extraction without a filter, and Debian 12's 3.11.2 has no filters."""
    tar.extraction_filter = getattr(tarfile, "data_filter", None)
    tar.extractall(folder)
