"""What comes piece by piece: scans, watches, and one after the other."""

from __future__ import annotations

import asyncio
from types import TracebackType
from typing import Any, AsyncIterator, Generic, Optional, Type, TypeVar

from .. import _native
from ..errors import Unavailable
from ..feeds import PAUSE_S, log
from ..results import Change, Entry, Shown, change_of, entry_of, shown_of
from .waiting import answered

T = TypeVar("T")


class Feed(AsyncIterator[T], Generic[T]):
    """What comes piece by piece. Goes on where it was after an error, or when a task that waited was cancelled."""

    def __init__(self, feed: _native.Feed) -> None:
        self._feed = feed

    async def __anext__(self) -> T:
        while True:
            facts = self._feed.take()
            if facts is not None:
                return self._made(facts)
            if not await self._more():
                raise StopAsyncIteration

    def _made(self, facts: Any) -> T:
        raise NotImplementedError

    async def _more(self) -> bool:
        return await answered(self._feed.more())


class Scan(Feed[Entry]):
    """Entries in the order of their keys."""

    def _made(self, facts: Any) -> Entry:
        return entry_of(facts)


class Endless(Feed[T]):
    """A feed that ends when it is closed."""

    def close(self) -> None:
        """Ends it, also for a task that waits for what comes next."""
        self._feed.close()

    async def __aexit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        self.close()


class Follow(Endless[Shown]):
    """All entries, then `Ready`, then changes as they come, without end: see `meridian.Follow`."""

    def _made(self, facts: Any) -> Shown:
        return shown_of(facts)

    async def __aenter__(self) -> Follow:
        return self


class Watch(Endless[Change]):
    """Changes as they come, without end: see `meridian.Watch`."""

    _revision: Optional[str] = None

    @property
    def revision(self) -> Optional[str]:
        """Where to go on after the last change that was returned: `watch(after=…)`.

        `None` before the watch has begun.
        """
        return self._revision or self._feed.revision

    @property
    def lag(self) -> float:
        """The age in seconds of the oldest pending change, when the watch received its last batch."""
        return self._feed.lag

    async def next_batch(self, limit: int = 100) -> list[Change]:
        """Waits for a change, and returns it with those that have already arrived, up to `limit`.

        Returns an empty list once the watch is closed.
        """
        if limit < 1:
            raise ValueError(f"limit must be at least 1, not {limit}")
        try:
            changes = [await self.__anext__()]
        except StopAsyncIteration:
            return []

        while len(changes) < limit and self._feed.has_change:
            changes.append(self._made(self._feed.take()))
        return changes

    def _made(self, facts: Any) -> Change:
        change = change_of(facts)
        self._revision = change.revision
        return change

    async def _more(self) -> bool:
        waits = False
        while True:
            try:
                return await super()._more()
            except Unavailable as error:
                if not waits:
                    log.warning("a watch waits for its zone: %s", error)
                waits = True
                await asyncio.sleep(PAUSE_S)

    async def __aenter__(self) -> Watch:
        while self._feed.revision is None and await self._more():
            pass
        return self
