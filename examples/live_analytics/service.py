"""Page views in, live counts out: a web service and its stream app in one process.

    flowlog dev                                     # a broker
    pip install fastapi
    uvicorn service:api --app-dir examples/live_analytics --timeout-graceful-shutdown 2

Then open http://127.0.0.1:8000. Without that timeout, an open page keeps uvicorn from stopping.
"""

import json
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

from fastapi import FastAPI, HTTPException
from fastapi.responses import FileResponse, StreamingResponse

import flowlog as fl


@dataclass
class View:
    page: str
    user: str


app = fl.App("live-analytics")
views = app.topic("page-views", value=View)
totals = views.group_by(lambda view: view.page, name="by-page").count(name="totals")

api = FastAPI(lifespan=app.lifespan)


@api.post("/views", status_code=202)
async def add_view(view: View, wait: bool = False) -> None:
    """With `?wait=true`, the view is counted when this returns."""
    try:
        await views.send(view, key=view.user)
    except fl.ConfigError as error:
        raise HTTPException(422, str(error)) from error
    if wait:
        await app.caught_up()


@api.get("/totals")
async def total(page: str) -> int:
    return await totals.get(page) or 0


@api.get("/live")
async def live() -> StreamingResponse:
    """All counts, then every change, as server-sent events."""

    async def events() -> AsyncIterator[str]:
        async with totals.changes(snapshot=True) as changes:
            async for page, count in changes:
                yield f"data: {json.dumps({'page': page, 'count': count})}\n\n"

    return StreamingResponse(events(), media_type="text/event-stream")


@api.get("/")
async def index() -> FileResponse:
    return FileResponse(Path(__file__).with_name("index.html"))
