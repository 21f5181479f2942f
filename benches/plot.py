"""Draws the tables of ratios in docs/BENCHMARKS.md as bars on a logarithmic scale. An image follows each of them."""

import math
import re
from pathlib import Path

DOCS = Path(__file__).resolve().parents[1] / "docs"
TABLE_AND_IMAGE = re.compile(r"^((?:\|.*\n)+)\n!\[.*\]\((\S+\.svg)\)", re.MULTILINE)
#: These columns have targets instead of results.
TARGETS = {"minimum", "goal"}
COLOURS = ["#2f6fb0", "#d9822b", "#3a8f5a", "#b03a48", "#7a5aa6", "#8a6d3b", "#666666"]
TICKS = [0.03, 0.1, 0.3, 1, 3, 10, 30, 100]
LEFT = 330
RIGHT = 780
TOP = 56
BAR = 14
GAP = 6


def position(ratio: float) -> int:
    share = math.log(max(ratio, TICKS[0]) / TICKS[0]) / math.log(TICKS[-1] / TICKS[0])
    return round(LEFT + (RIGHT - LEFT) * min(share, 1))


def text(x: int, y: int, words: object, anchor: str = "start", colour: str = "#222") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}" fill="{colour}">{words}</text>'


def cells(line: str) -> list[str]:
    return [cell.strip(" *").replace("`", "") for cell in line.split("|")[1:-1]]


def draw(table: str) -> str:
    head, _, *rows = map(cells, table.splitlines())
    columns = [column for column in range(1, len(head)) if head[column] not in TARGETS]
    row_height = BAR * len(columns) + GAP
    bottom = TOP + row_height * len(rows)
    shapes = [text(position(1), TOP - 12, "equally fast", "middle")]
    for at, column in enumerate(columns):
        shapes.append(text(10 + 100 * at, 16, f"■ {head[column]}", colour=COLOURS[at]))
    for tick in TICKS:
        colour = "#222" if tick == 1 else "#ddd"
        shapes.append(f'<path d="M{position(tick)} {TOP - 6}V{bottom}" stroke="{colour}"/>')
        shapes.append(text(position(tick), bottom + 16, f"{tick}×", "middle"))
    for number, row in enumerate(rows):
        top = TOP + row_height * number
        shapes.append(text(LEFT - 10, top + row_height // 2, row[0], "end"))
        for at, column in enumerate(columns):
            y = top + BAR * at
            end = position(float(row[column]))
            shapes.append(f'<path d="M{LEFT} {y}H{end}v12H{LEFT}z" fill="{COLOURS[at]}"/>')
            shapes.append(text(end + 4, y + 11, row[column]))
    size = f'viewBox="0 0 {RIGHT + 40} {bottom + 26}" font-family="sans-serif" font-size="12"'
    start = f'<svg xmlns="http://www.w3.org/2000/svg" {size}>\n<rect width="100%" height="100%" fill="#fff"/>'
    return "\n".join([start, *shapes, "</svg>\n"])


for table, image in TABLE_AND_IMAGE.findall((DOCS / "BENCHMARKS.md").read_text()):
    (DOCS / image).write_text(draw(table))
