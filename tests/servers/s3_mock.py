"""`S3Mock`: a little of S3 and of the sources of its credentials, in a thread, with faults."""

import json
import threading
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit

KEYS = {"AccessKeyId": "id", "SecretAccessKey": "secret"}
EXPIRED, VALID = "2001-01-01T00:00:00Z", "2999-01-01T00:00:00Z"


class S3Mock(ThreadingHTTPServer):
    """A context manager. Its bucket is `bucket`. A container's credentials are at /credentials."""

    def __init__(self, tls=None):
        super().__init__(("127.0.0.1", 0), _Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.objects = {}
        self.ignored = ()
        """Headers."""
        self.refusal = lambda _handler: None
        """Gives a status and a code for a request that is to fail."""
        self.send_body = lambda handler, body: handler.wfile.write(body)
        self.expiration = VALID
        """Of the credentials. With None, their sources fail."""

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def log_message(self, *_):
        pass

    def _serve(self):
        mock, url = self.server, urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.key = key = unquote(url.path).removeprefix("/bucket").lstrip("/")
        if not url.path.startswith("/bucket"):
            return self._credentials(url.path)
        if refusal := mock.refusal(self):
            return self._error(*refusal)
        found = mock.objects.get(key)
        if self.command == "PUT":
            given = {h: self.headers[h] for h in self.headers if h not in mock.ignored}
            exists = "If-None-Match" in given and found is not None
            if exists or given.get("If-Match", _etag(found)) != _etag(found):
                return self._error(412, "PreconditionFailed")
            mock.objects[key] = body
            return self._answer(200, b"", ETag=_etag(body))
        if self.command == "DELETE":
            mock.objects.pop(key, None)
            return self._answer(204, b"")
        if not key:
            prefix = parse_qs(url.query)["prefix"][0]
            names = (name for name in list(mock.objects) if name.startswith(prefix))
            rows = "".join(f"<Contents><Key>{n}</Key><Size>1</Size></Contents>" for n in names)
            return self._answer(200, f"<ListBucketResult>{rows}</ListBucketResult>".encode())
        if found is None:
            return self._error(404, "NoSuchKey")
        first, _, last = self.headers.get("Range", "bytes=0-")[6:].partition("-")
        return self._answer(200, found[int(first) : int(last or len(found)) + 1], ETag=_etag(found))

    do_GET = do_PUT = do_POST = do_DELETE = _serve

    def _credentials(self, path):
        expiration = self.server.expiration
        if expiration is None:
            error = "<ErrorResponse><Error><Code>AccessDenied</Code></Error></ErrorResponse>"
            return self._answer(403, error.encode() if path == "/" else b"{}")
        fields = KEYS | {"Token": "token", "SessionToken": "token", "Expiration": expiration}
        if path == "/credentials":
            return self._answer(200, json.dumps(fields).encode())
        if path == "/federation/credentials":  # SSO
            role = {name[0].lower() + name[1:]: text for name, text in fields.items()}
            role["expiration"] = 10**13 if expiration == VALID else 1000
            return self._answer(200, json.dumps({"roleCredentials": role}).encode())
        text = "".join(f"<{name}>{text}</{name}>" for name, text in fields.items())
        result = "AssumeRoleWithWebIdentityResult"
        return self._answer(
            200, f"<R><{result}><Credentials>{text}</Credentials></{result}></R>".encode()
        )

    def _error(self, status, code):
        self._answer(status, f"<Error><Code>{code}</Code></Error>".encode())

    def _answer(self, status, body, **headers):
        self.send_response(status)
        for name, text in {"Content-Length": len(body), **headers}.items():
            self.send_header(name, str(text))
        self.end_headers()
        self.server.send_body(self, body)


def _etag(content):
    return None if content is None else f'"{sha256(content).hexdigest()[:32]}"'
