"""Reads a profile of callgrind: the instructions of each layer, the allocations and the clock readings.

The profile must have uncompressed names and positions. A function is named "/object file|symbol".
"""

import re
from collections import Counter, defaultdict
from pathlib import Path

# A function belongs to the first layer that matches. All other functions count for their callers.
LAYERS = [
    ("malloc", r"libc\.so.*\|.*(alloc|free|memalign|unlink_chunk|arena|tcache)|\|.*__r(ust|dl)_(\w*alloc|no_alloc)|jemalloc"),
    ("memcpy", r"libc\.so.*\|_*mem(cpy|move|set|cmp)"),
    ("clock", r"clock\.so\|clock_gettime|\|<?std::(sys::\w*(::unix)?::time|time)::"),
    ("Bytes", r"\|<?bytes::"),
    ("tokio", r"\|<?(tokio|mio)::"),
    ("binding", r"\|<?(ringkeep_(surface|python|nodejs|host)|_ringkeep|pyo3|napi)"),
    ("gateway", r"\|<?ringkeep_gateway"),
    ("store+node", r"\|<?ringkeep_(store|node|engines)"),
    ("routing", r"\|<?ringkeep_(peers|ring)"),
    ("wire", r"\|<?ringkeep_wire"),
    ("commands", r"\|<?ringkeep_(commands|redis)"),
    ("strong", r"\|<?ringkeep_strong"),
    ("storage", r"\|<?(ringkeep_storage|lsm_tree)"),
    ("base", r"\|<?ringkeep_"),
    ("language", r"(python[\d.]*|libpython.*|/node|\?\?\?)\|"),
    ("redis-server", r"/redis-[\w-]*\|"),
]
ALLOCATES = re.compile(r"\|(je_)?(malloc|calloc|realloc|posix_memalign)(_usable)?(@.*)?$")
READS_CLOCK = re.compile(r"clock\.so\|clock_gettime$|SystemClock as .*::uptime$")


class Profile:
    """The call graph of one process."""

    def __init__(self, path):
        # The instructions of each function, without those of its callees.
        self.own = Counter()
        # For each function and each of its callers: the instructions, with those of its callees.
        self.inclusive = defaultdict(Counter)
        # The number of calls for each pair of caller and callee.
        self.calls = Counter()
        self.known_shares = {}
        with open(path, errors="replace") as lines:
            self.parse(lines)

    def parse(self, lines):
        library = function = callee_library = callee = None
        for line in lines:
            kind, _, value = line.rstrip().partition("=")
            if line[0].isdigit():
                self.own[function] += instructions(line)
            elif kind == "ob":
                library = Path(value).name
            elif kind == "fn":
                function = f"/{library}|{value}"
            elif kind == "cob":
                callee_library = Path(value).name
            elif kind == "cfn":
                callee = f"/{callee_library or library}|{value}"
            elif kind == "calls":
                self.calls[function, callee] += int(value.split()[0])
                self.inclusive[callee][function] += instructions(next(lines))
                callee_library = None

    def shares(self, function):
        """Returns the fraction of a function's instructions that counts for each layer."""
        if function in self.known_shares:
            return self.known_shares[function]
        layer = next((name for name, pattern in LAYERS if re.search(pattern, function)), None)
        # This entry also ends the recursion if the function is part of a cycle.
        self.known_shares[function] = {layer or "other": 1}
        callers = {caller: cost for caller, cost in self.inclusive[function].items() if cost and caller != function}
        if callers and not layer:
            total = sum(callers.values())
            self.known_shares[function] = self.by_layer({caller: cost / total for caller, cost in callers.items()})
        return self.known_shares[function]

    def by_layer(self, costs):
        """Distributes the costs of functions over the layers."""
        layers = Counter()
        for function, cost in costs.items():
            for layer, share in self.shares(function).items():
                layers[layer] += share * cost
        return layers

    def allocations(self):
        """Counts the calls of the allocator, apart from its calls of itself."""
        calls = self.calls.items()
        return sum(count for (caller, callee), count in calls if ALLOCATES.search(callee) and not ALLOCATES.search(caller))

    def clock_readings(self):
        return sum(count for (_, callee), count in self.calls.items() if READS_CLOCK.search(callee))


def instructions(line):
    """Parses a line with a position and its costs. Callgrind omits costs of zero."""
    _, *costs = line.split()
    return int(costs[0]) if costs else 0
