"""ApiVersions (API key 18): which APIs, in which versions, this broker serves.

Versions 0-4. v3 adds the client's software name and flexible encoding, v4 allows feature ranges
that begin at 0. The response header is version 0 at every version, so that a client which guessed
too high can still read the response: error 35 in a v0 body with the versions of ApiVersions.
Source: ApiVersionsRequest.json in apache/kafka; KIP-511.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.image import FEATURES, level
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.handlers.common.listener_apis import is_served_on
from flowlog.wire import codec, messages
from flowlog.wire.framing import API_VERSIONS_KEY

API_KEY: Final = 18
VERSIONS: Final = (0, 4)
SOFTWARE_SINCE: Final = 3
LEVEL_0_SINCE: Final = 4

_SOFTWARE = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?")


def handle(request: Any, context: RequestContext) -> Any:
    m = messages.api_versions
    if context.version >= SOFTWARE_SINCE:
        name = request.client_software_name
        version = request.client_software_version
        if not (_SOFTWARE.fullmatch(name) and _SOFTWARE.fullmatch(version)):
            return m.ApiVersionsResponse(error_code=ErrorCode.invalid_request)
        context.client.software = f"{name} {version}"
    image = context.services.metadata
    return m.ApiVersionsResponse(
        api_keys=tuple(
            m.ApiVersion(api_key=api.key, min_version=api.min_version, max_version=api.max_version)
            for api in context.services.apis.values()
            if (not api.is_for_nodes or context.services.cluster is not None)
            and is_served_on(context.listener, api.key)
        ),
        supported_features=tuple(
            m.SupportedFeatureKey(
                name=feature.name, min_version=feature.min_level, max_version=feature.max_level
            )
            for feature in FEATURES.values()
            if feature.min_level or context.version >= LEVEL_0_SINCE
        ),
        finalized_features_epoch=image.offset,
        finalized_features=tuple(
            m.FinalizedFeatureKey(
                name=name,
                max_version_level=level(image, name),
                min_version_level=level(image, name),
            )
            for name in FEATURES
            if level(image, name)
        ),
    )


def unknown_api_versions_body(served: Mapping[int, tuple[int, int]]) -> bytes:
    """The response body for an unsupported version of ApiVersions.

    Args:
        served: lowest and highest version (inclusive) by API key; ApiVersions must be in it.
    """
    min_version, max_version = served[API_VERSIONS_KEY]
    types = messages.api_versions
    response = types.ApiVersionsResponse(
        error_code=ErrorCode.unsupported_version,
        api_keys=[
            types.ApiVersion(
                api_key=API_VERSIONS_KEY, min_version=min_version, max_version=max_version
            )
        ],
    )
    return codec.write_response(API_VERSIONS_KEY, 0, response)
