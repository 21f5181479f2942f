"""Checks that the resources and the latency of a long run stay level, and draws them.

The first quarter of the run fills the buffers. The check compares the last quarter with the second one.
"""

import dataclasses
import itertools
import statistics
from collections.abc import Callable

COLOURS = {"lasting replica": "#2f6fb0", "replaced replicas": "#d9822b", "archive": "#3a8f5a"}
LEFT = 50
RIGHT = 800
PANEL = 130
HEIGHT = 85


@dataclasses.dataclass
class Sample:
    minute: float
    quantity: str
    group: str
    process: int
    value: float


@dataclasses.dataclass
class Limit:
    """The summary of a quarter may grow by a factor, and by a margin for noise."""

    summary: Callable
    factor: float
    margin: float


LIMITS = {
    # A node returns free pages only after it has grown by an eighth of `memory_bytes`.
    "memory, MiB": Limit(statistics.median, 1, 10),
    # Flushes and compactions make a sawtooth.
    "disk, MiB": Limit(max, 1.25, 0),
    "descriptors": Limit(statistics.median, 1, 5),
    "median latency, ms": Limit(statistics.median, 1.5, 1),
    "p99 latency, ms": Limit(statistics.median, 2, 5),
    # An archive deletes nothing in its first day, so only its growth can be level. A merge adds a copy of all data.
    "growth of the archive, MiB a minute": Limit(statistics.mean, 2, 0),
}


def check(samples, minutes):
    """Prints each comparison. Returns whether all are within their limits."""
    is_level = True
    for (quantity, limit), group in itertools.product(LIMITS.items(), COLOURS):
        series = [sample for sample in samples if sample.quantity == quantity and sample.group == group]
        if not series:
            continue
        early = limit.summary([sample.value for sample in series if 0.25 <= sample.minute / minutes < 0.5])
        late = limit.summary([sample.value for sample in series if 0.75 <= sample.minute / minutes])
        is_met = late <= early * limit.factor + limit.margin
        print(f"{quantity:<37}{group:<19}{early:8.1f} ->{late:8.1f}{'' if is_met else '  GROWS'}")
        is_level &= is_met
    return is_level


def text(x, y, words, anchor="start", colour="#222"):
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" fill="{colour}">{words}</text>'


def draw(samples, kills, minutes):
    """Returns an SVG with a panel for each quantity, a line for each process, and a mark for each kill."""

    def x(minute):
        return LEFT + (RIGHT - LEFT) * minute / minutes

    legend = COLOURS | {"kill -9": "#bbb"}
    shapes = [text(LEFT + 140 * at, 16, f"■ {name}", colour=legend[name]) for at, name in enumerate(legend)]
    bottom = 0
    for quantity in dict.fromkeys(sample.quantity for sample in samples):
        series = [sample for sample in samples if sample.quantity == quantity]
        highest = int(max(sample.value for sample in series)) + 1
        bottom += PANEL
        top = bottom - HEIGHT
        shapes.append(text(LEFT, top - 6, quantity))
        shapes += [text(LEFT - 6, top + 8, highest, "end"), text(LEFT - 6, bottom, 0, "end")]
        shapes += [f'<path d="M{x(minute):.0f} {top}V{bottom}" stroke="#e4e4e4"/>' for minute in kills]
        shapes.append(f'<path d="M{LEFT} {top}V{bottom}H{RIGHT}" fill="none" stroke="#222"/>')
        for process in sorted({sample.process for sample in series}, reverse=True):
            line = [sample for sample in series if sample.process == process]
            points = " ".join(f"{x(one.minute):.0f},{bottom - HEIGHT * one.value / highest:.0f}" for one in line)
            shapes.append(f'<polyline points="{points}" fill="none" stroke="{COLOURS[line[0].group]}"/>')
    for quarter in range(5):
        minute = minutes * quarter / 4
        shapes.append(text(x(minute), bottom + 16, f"{minute:g} min", "middle"))
    size = f'viewBox="0 0 {RIGHT + 30} {bottom + 26}" font-family="sans-serif" font-size="12"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size}>\n<rect width="100%" height="100%" fill="#fff"/>'
    return "\n".join([head, *shapes, "</svg>\n"])
