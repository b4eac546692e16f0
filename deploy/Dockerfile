# In the checkout: docker build -f deploy/Dockerfile -t flowlog .
FROM python:3.13-slim

COPY pyproject.toml README.md LICENSE /opt/flowlog/
COPY flowlog /opt/flowlog/flowlog
RUN pip install --no-cache-dir /opt/flowlog

RUN useradd --uid 10001 --user-group --no-create-home --home-dir /var/lib/flowlog flowlog \
    && install -d -o flowlog -g flowlog -m 0700 /var/lib/flowlog
USER 10001:10001
WORKDIR /var/lib/flowlog

ENTRYPOINT ["flowlog"]
CMD ["--help"]
