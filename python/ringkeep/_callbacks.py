"""Checks the results of the functions that callers pass to `transaction`, `update`, `merge` and `resolve`."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Coroutine, Generator
from typing import TypeVar

T = TypeVar("T")


def finished(result: T, /) -> T:
    """Returns the result of a function. Raises TypeError if it only stands for work that has not run yet."""
    if not isinstance(result, (Awaitable, Generator, AsyncGenerator, map, filter)):
        return result
    if isinstance(result, Coroutine):
        # Otherwise Python also warns that it was never awaited.
        result.close()
    if isinstance(result, Awaitable):
        remedy = "but nobody awaits it here: use a plain function, or await it in ringkeep.aio"
    else:
        remedy = "but its steps would never run: use a plain function"
    raise TypeError(f"the function returned an object of type {type(result).__name__}, {remedy}")
