# In the checkout: docker build -f deploy/Dockerfile -t flowlog:local .
# The full image has the C compiler for the native codec.
FROM python:3.13 AS build

COPY pyproject.toml hatch_build.py README.md LICENSE /opt/flowlog/
COPY flowlog /opt/flowlog/flowlog
RUN pip wheel --no-deps --wheel-dir /opt/wheel /opt/flowlog

FROM python:3.13-slim

COPY --from=build /opt/wheel /opt/wheel
RUN pip install --no-cache-dir /opt/wheel/*.whl

RUN useradd --uid 10001 --user-group --no-create-home --home-dir /var/lib/flowlog flowlog \
    && install -d -o flowlog -g flowlog -m 0700 /var/lib/flowlog
USER 10001:10001
WORKDIR /var/lib/flowlog

ENTRYPOINT ["flowlog"]
CMD ["--help"]
