"""Draws the first table of docs/BENCHMARKS.md as docs/app.svg: one bar for each ratio, on a logarithmic scale."""

import math
import re
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
COLOURS = {"Python": "#2f6fb0", "Node.js": "#d9822b"}
TICKS = [0.03, 0.1, 0.3, 1, 3, 10, 30, 100]
LEFT, RIGHT, TOP, ROW = 330, 780, 36, 34


def position(ratio: float) -> int:
    share = math.log(max(ratio, TICKS[0]) / TICKS[0]) / math.log(TICKS[-1] / TICKS[0])
    return round(LEFT + (RIGHT - LEFT) * min(share, 1))


def text(x: int, y: int, words: object, anchor: str = "start", colour: str = "#222") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}" fill="{colour}">{words}</text>'


def main() -> None:
    table = re.search(r"^\|---.*\n((?:\|.*\n)+)", (DOCS / "BENCHMARKS.md").read_text(), re.M)[1]
    rows = [[cell.strip(" *").replace("`", "") for cell in line.split("|")[1:4]] for line in table.splitlines()]
    bottom = TOP + ROW * len(rows)
    shapes = [text(position(1), TOP - 12, "as fast as the other store", "middle")]
    shapes += [text(10 + 70 * at, TOP - 12, f"■ {name}", colour=colour) for at, (name, colour) in enumerate(COLOURS.items())]
    for tick in TICKS:
        shapes.append(f'<path d="M{position(tick)} {TOP - 6}V{bottom}" stroke="{"#222" if tick == 1 else "#ddd"}"/>')
        shapes.append(text(position(tick), bottom + 16, f"{tick}×", "middle"))
    for at, (title, *ratios) in enumerate(rows):
        shapes.append(text(LEFT - 10, TOP + ROW * at + 18, title, "end"))
        for bar, (ratio, colour) in enumerate(zip(ratios, COLOURS.values(), strict=True)):
            if ratio != "–":
                y, end = TOP + ROW * at + 14 * bar, position(float(ratio))
                shapes += [f'<path d="M{LEFT} {y}H{end}v12H{LEFT}z" fill="{colour}"/>', text(end + 4, y + 11, ratio)]
    size = f'viewBox="0 0 {RIGHT + 40} {bottom + 26}" font-family="sans-serif" font-size="12"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size}>\n<rect width="100%" height="100%" fill="#fff"/>'
    (DOCS / "app.svg").write_text("\n".join([head, *shapes, "</svg>\n"]))


main()
