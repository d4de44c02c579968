"""Takes commands and YAML out of the documents, so that the trial runs what a reader would copy."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
KUBERNETES = ROOT / "docs/reference/kubernetes.md"


def only(found: list[str], what: str) -> str:
    if len(found) != 1:
        raise LookupError(f"expected one {what}, found {len(found)}")
    return found[0]


def block(page: Path, language: str, text: str) -> str:
    """Returns the page's one block of this language that contains the text."""
    blocks = re.findall(rf"^```{language}\n(.*?)^```", page.read_text(), re.MULTILINE | re.DOTALL)
    return only([block for block in blocks if text in block], f"block with {text!r} in {page.name}")


def inline(page: Path, start: str) -> str:
    """Returns the page's one code span that begins with this text."""
    spans = re.findall(rf"`({re.escape(start)}[^`\n]*)`", page.read_text())
    return only(spans, f"code span {start!r} in {page.name}")


def fill(text: str, replacements: dict[str, str]) -> str:
    """Replaces placeholders, each of which must occur."""
    for placeholder, value in replacements.items():
        if placeholder not in text:
            raise LookupError(f"no {placeholder!r} in:\n{text}")
        text = text.replace(placeholder, value)
    return text
