"""Generates the parts of the bindings that follow from api.toml and from the settings of the core.

Each module next to this one generates the code of one language. `--check` only reports outdated files.
"""

import sys

import c
import node
import python
import surface
from description import ROOT

BEGIN, END = "Start of the {} that scripts/generate writes. Do not edit.", "End of the generated {}."


def with_section(text: str, name: str, section: str) -> str:
    """Replaces the lines between two markers, and indents the new ones like the markers."""
    lines = text.split("\n")
    [first], [last] = ([at for at, line in enumerate(lines) if mark.format(name) in line] for mark in (BEGIN, END))
    indent = lines[first].removesuffix(lines[first].lstrip())
    lines[first + 1 : last] = [line and indent + line for line in section.split("\n")]
    return "\n".join(lines)


def main() -> int:
    checks, outdated = sys.argv[1:] == ["--check"], []
    for name, content in (surface.files() | python.files() | node.files() | c.files()).items():
        path = ROOT / name
        text = before = path.read_text(encoding="utf-8") if path.exists() else ""
        if isinstance(content, str):
            text = content
        else:
            for section in content.items():
                text = with_section(text, *section)
        if text != before:
            outdated.append(name)
            if not checks:
                path.write_text(text, encoding="utf-8")
    for name in outdated:
        print(f"{name} is outdated: run scripts/generate" if checks else f"wrote {name}")
    return int(checks and bool(outdated))


sys.exit(main())
