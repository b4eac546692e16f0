"""`ScriptedBroker`: a server whose responses a test decides, for what real brokers seldom do."""

from __future__ import annotations

import socket
import socketserver
import struct
import threading
from contextlib import suppress

from flowlog.client.settings import ClientSettings
from flowlog.wire import codec, messages
from flowlog.wire.schema import is_flexible
from tests.waiting import wait_until

PRODUCE, FETCH, LIST_OFFSETS, METADATA, FIND_COORDINATOR, API_VERSIONS = 0, 1, 2, 3, 10, 18
SERVED = {
    PRODUCE: 9,
    FETCH: 13,
    LIST_OFFSETS: 7,
    METADATA: 12,
    FIND_COORDINATOR: 3,
    API_VERSIONS: 0,
}
SILENCE, HANG_UP = object(), object()
DEADLINE_S = 60


class ScriptedBroker:
    """`handlers[api_key]` takes a request; it returns a response, raw bytes, SILENCE or HANG_UP."""

    def __init__(self) -> None:
        self.handlers = {API_VERSIONS: self._versions, METADATA: self._metadata}
        self.nodes, self.topics = {1: self}, []
        self.cluster_id, self.controller_id = None, -1
        self.served = dict(SERVED)
        self.client_ids = set()
        self.piece_bytes = 2**30
        self._server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), self._serve)
        self._server.daemon_threads = True
        self.port = self._server.server_address[1]
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def settings(self, properties=None):
        return ClientSettings(f"127.0.0.1:{self.port}", properties or {})

    def close(self):
        self._server.shutdown()
        self._server.server_close()

    def _versions(self, _request):
        kinds = messages.api_versions
        rows = [kinds.ApiVersion(api_key=k, max_version=v) for k, v in self.served.items()]
        return kinds.ApiVersionsResponse(api_keys=rows)

    def _metadata(self, _request):
        brokers = [
            messages.metadata.MetadataResponseBroker(node_id=node, host="127.0.0.1", port=one.port)
            for node, one in self.nodes.items()
        ]
        return messages.metadata.MetadataResponse(
            brokers=brokers,
            topics=self.topics,
            cluster_id=self.cluster_id,
            controller_id=self.controller_id,
        )

    def _serve(self, client, *_):
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with suppress(OSError), client.makefile("rb") as source:
            while prefix := source.read(4):
                frame = source.read(int.from_bytes(prefix))
                api_key, version, number, id_bytes = struct.unpack_from(">hhih", frame)
                self.client_ids.add(frame[10 : 10 + id_bytes].decode())
                tags = b"\0" * is_flexible(api_key, version)
                request = codec.read_request(api_key, version, frame[10 + id_bytes + len(tags) :])
                response = self.handlers[api_key](request)
                if response is SILENCE:
                    source.read()
                if response is SILENCE or response is HANG_UP:
                    return
                if not isinstance(response, bytes):
                    body = (b"" if api_key == API_VERSIONS else tags) + codec.write_response(
                        api_key, version, response
                    )
                    response = struct.pack(">ii", 4 + len(body), number) + body
                for start in range(0, len(response), self.piece_bytes):
                    client.sendall(response[start : start + self.piece_bytes])


def topic_row(name, topic_id, *leaders):
    """`leaders`: the node and the epoch of each partition."""
    rows = [
        messages.metadata.MetadataResponsePartition(
            partition_index=number, leader_id=node, leader_epoch=epoch
        )
        for number, (node, epoch) in enumerate(leaders)
    ]
    return messages.metadata.MetadataResponseTopic(name=name, topic_id=topic_id, partitions=rows)


def pump_until(brokers, reached):
    return wait_until(reached, step=lambda: brokers.pump(0.05), deadline_s=DEADLINE_S)
