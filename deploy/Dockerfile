# In the checkout: docker build -f deploy/Dockerfile -t flowlog:local .
# The full image has the C compiler for the native codec.
FROM python:3.14 AS build

COPY pyproject.toml hatch_build.py README.md LICENSE requirements-dev.lock /opt/flowlog/
COPY flowlog /opt/flowlog/flowlog
RUN pip install --no-cache-dir --constraint /opt/flowlog/requirements-dev.lock hatchling kio \
    && pip wheel --no-deps --no-build-isolation --wheel-dir /opt/wheel /opt/flowlog

FROM python:3.14-slim

COPY --from=build /opt/wheel /opt/wheel
COPY requirements-dev.lock /opt/wheel/
# For a smaller image, name only the extras that you use: --build-arg EXTRAS=postgres,s3
ARG EXTRAS=all
# The lock file only chooses versions. Its tools for development are not installed.
RUN pip install --no-cache-dir --constraint /opt/wheel/requirements-dev.lock \
    "$(ls /opt/wheel/*.whl)${EXTRAS:+[$EXTRAS]}"

RUN useradd --uid 10001 --user-group --no-create-home --home-dir /var/lib/flowlog flowlog \
    && install -d -o flowlog -g flowlog -m 0700 /var/lib/flowlog
USER 10001:10001
WORKDIR /var/lib/flowlog

ENTRYPOINT ["flowlog"]
CMD ["--help"]
