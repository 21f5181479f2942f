"""Test clusters of real nodes in one process. Nodes can be killed and restarted."""

from __future__ import annotations

import os
from types import TracebackType
from typing import Self

from ._ringkeep import Client, Node, TestCluster
from ._types import PathLike

__all__ = ["Cluster"]


class Cluster:
    """A cluster of `size` nodes in this process. As a context manager it closes them at the end.

    Without a path, data is kept in memory, and a killed node loses what a crash would lose.
    The default timeout of requests is a minute, so that a busy machine does not fail them.
    """

    def __init__(self, size: int = 3, *, n: int = 3, path: PathLike | None = None) -> None:
        self._native = TestCluster(size, n, None if path is None else os.fspath(path))

    @property
    def nodes(self) -> list[Node]:
        """The nodes by index. Calls on a killed node raise Closed until it is restarted."""
        return self._native.nodes()

    def client(self) -> Client:
        """Connects a new client to all nodes. The cluster closes it."""
        return self._native.client()

    def kill(self, i: int) -> None:
        """Kills node `i` like kill -9, without flushing anything."""
        self._native.kill(i)

    def restart(self, i: int) -> None:
        """Restarts node `i` as the same member, with the data on its disk."""
        self._native.restart(i)

    def partition(self, *groups: set[int]) -> None:
        """Splits the network into groups of nodes, given by index, until `heal` is called.

        Nodes in different groups cannot reach each other. All nodes without a group form another one. Clients
        reach every node. A later call replaces this partition.
        """
        self._native.partition([sorted(group) for group in groups])

    def heal(self) -> None:
        """Reconnects all nodes. Call `settle` to wait until they have caught up."""
        self._native.heal()

    def settle(self, timeout: float = 60) -> None:
        """Waits until all owners hold the same data. Raises Timeout if this takes too long."""
        self._native.settle(timeout)

    def close(self) -> None:
        """Closes all nodes and clients. Idempotent."""
        self._native.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
