"""Preformatted paragraphs for help texts, which click would otherwise rewrap."""


def listing(title: str, *lines: str) -> str:
    """Return a titled paragraph that click does not rewrap."""
    return "\n".join(["\b", f"{title}:", *(f"  {line}" for line in lines)])


def examples(*lines: str) -> str:
    """Return a paragraph of example commands."""
    return listing("Examples", *lines)
