"""The answer to a request without a valid login: a form for a browser, and JSON for a program."""

from __future__ import annotations

import html
from typing import Final

from starlette.requests import Request
from starlette.responses import HTMLResponse, JSONResponse, Response

_PAGE_HEADERS: Final = {
    "content-security-policy": "default-src 'none'; style-src 'unsafe-inline';"
    " form-action 'self'; frame-ancestors 'none'",
    "referrer-policy": "same-origin",
}
_PAGE: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>Log in to flowlog</title>
<style>
form {{ font: 1rem system-ui, sans-serif; display: grid; gap: .75rem; max-width: 22rem; margin: 20vh auto }}
input, button {{ font: inherit; padding: .5rem }}
</style>
<main><form method="post" action="/login">
<h1>flowlog</h1>
{fields}{note}
<input name="next" type="hidden" value="{target}">
<button>Log in</button>
<p role="alert">{problem}</p>
</form></main>
</html>
"""
_FOR_TOKEN: Final = """<label for="token">Token</label>
<input id="token" name="token" type="password" autocomplete="current-password" required autofocus>"""
_FOR_PEOPLE: Final = """<label for="user">User</label>
<input id="user" name="user" autocomplete="username" autocapitalize="none" autofocus>
<label for="password">Password</label>
<input id="password" name="password" type="password" autocomplete="current-password">
<label for="token">Or a token</label>
<input id="token" name="token" type="password" autocomplete="off">"""


def ask_for_login(
    request: Request,
    target: str,
    problem: str,
    *,
    status: int,
    wait_s: int,
    takes_passwords: bool,
    token_file: str,
) -> Response:
    """The response that asks for a login.

    `target` is where the form leads. `problem` is empty if no login was tried.
    `token_file` has the port's own token, if it has one.
    """
    token_file = token_file.encode(errors="replace").decode()
    headers = {"cache-control": "no-store"} | ({"retry-after": str(wait_s)} if wait_s else {})
    # A browser would answer a Basic challenge with a dialog of its own.
    is_browser = request.headers.get("user-agent", "").startswith("Mozilla")
    basic = "" if is_browser else 'Basic realm="flowlog", '
    headers["www-authenticate"] = f'{basic}Bearer realm="flowlog"'
    if "text/html" in request.headers.get("accept", ""):
        page = _PAGE.format(
            fields=_FOR_PEOPLE if takes_passwords else _FOR_TOKEN,
            note=token_file and f"<p>The token is in <code>{html.escape(token_file)}</code>.</p>",
            target=html.escape(target),
            problem=html.escape(problem[:1].upper() + problem[1:]),
        )
        return HTMLResponse(page, status, headers | _PAGE_HEADERS)
    missing = "a token is needed"
    place = f"in {token_file}" if token_file else "of [http] in flowlog.toml"
    hint = f"send the token {place} as Authorization: Bearer TOKEN"
    if takes_passwords:
        missing = "a login is needed"
        hint = "send your user and password of the cluster as Basic, or a token as Bearer"
    document = {"error": problem or missing, "hint": "try again soon" if wait_s else hint}
    return JSONResponse(document, status, headers)
