"""The broker's handle on the compaction process, which is started on demand.

The process exits when its stdin closes, so it never outlives a stopped or killed broker.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import Final

import anyio
import msgspec

from flowlog.base.processes import python_command, start_async
from flowlog.broker.storage.compaction.job import CleanedGroup, CleaningJob, JobEnd
from flowlog.errors import FlowlogError

WORKER: Final = "flowlog.broker.storage.compaction.worker"
LINE_MAX_BYTES: Final = 16 * 1024 * 1024
STOP_SECONDS: Final = 5.0


class CleaningFailedError(FlowlogError):
    """The error raised when the compaction of a log fails midway.

    Output that was not swapped in is not used.
    """

    def __init__(self, message: str) -> None:
        super().__init__(message, code="CLEANING")


class CleanerProcess:
    """The broker's handle on the subprocess that runs compaction jobs, one at a time."""

    def __init__(self) -> None:
        self._process: asyncio.subprocess.Process | None = None

    async def clean(self, job: CleaningJob) -> AsyncGenerator[CleanedGroup]:
        """Yield each cleaned group. The caller must swap it in before taking the next.

        Raises:
            CleaningFailedError: a file or the process failed; nothing more comes.
        """
        process = await self._started()
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            process.stdin.write(msgspec.json.encode(job) + b"\n")
            while line := await process.stdout.readline():
                if b'"is_end"' in line:
                    end = msgspec.json.decode(line, type=JobEnd)
                    if end.error:
                        raise CleaningFailedError(end.error)
                    return
                yield msgspec.json.decode(line, type=CleanedGroup)
                process.stdin.write(b"\n")
        except (ConnectionError, ValueError) as error:
            await self.kill()
            raise CleaningFailedError(str(error)) from None
        await self.kill()
        raise CleaningFailedError("the cleaner's process ended")

    async def _started(self) -> asyncio.subprocess.Process:
        if self._process is None:
            self._process = await start_async(
                python_command("-m", WORKER), line_max_bytes=LINE_MAX_BYTES
            )
        return self._process

    async def stop(self) -> None:
        """Let the idle process exit by closing its stdin."""
        process = self._process
        if process is None or process.stdin is None:
            return
        process.stdin.close()
        with anyio.move_on_after(STOP_SECONDS):
            await process.wait()
            self._process = None
        await self.kill()

    async def kill(self) -> None:
        """Kill the process; its unfinished files are left behind."""
        process = self._process
        self._process = None
        if process is not None:
            with suppress(ProcessLookupError):
                process.kill()
            with anyio.CancelScope(shield=True):
                await process.wait()
