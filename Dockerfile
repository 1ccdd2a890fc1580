# A node in a container (docs/deployment/docker.md):
#   docker build -t meteorakvs/meteora .
#   docker run --rm --pull never -p 127.0.0.1:5000:5000 -v meteora:/var/lib/meteora meteorakvs/meteora
# The tag is local: on the public registry, that name belongs to another project.
# Every option of `meteora start` can be set as METEORA_ and its long name: -e METEORA_ID=2.
# With --entrypoint etcd, the node accepts etcd's flags and variables. So does /usr/local/bin/etcd, as in etcd's image.
# The node writes only to its volume, so --read-only works.

ARG PYTHON_TAG=3.13.11-slim-trixie

FROM python:${PYTHON_TAG} AS build
WORKDIR /build
COPY deploy/container/requirements.txt deploy/container/build-requirements.txt ./
# gcc compiles the hot modules. Its version follows the base image's release of Debian.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install --yes --no-install-recommends gcc libc6-dev \
    && rm -rf /var/lib/apt/lists/*
# All dependencies are wheels, pinned by version and hash.
RUN python -m venv --without-pip /opt/meteora \
    && pip --python /opt/meteora/bin/python install --no-cache-dir --only-binary :all: --require-hashes -r requirements.txt \
    && pip install --no-cache-dir --only-binary :all: --require-hashes -r build-requirements.txt
COPY pyproject.toml README.md LICENSE ./
COPY src ./src
COPY tools/compile_modules.py ./tools/
RUN METEORA_COMPILE=1 pip wheel --no-cache-dir --no-deps --no-build-isolation --wheel-dir /wheels . \
    && pip --python /opt/meteora/bin/python install --no-cache-dir --no-deps --no-index /wheels/*.whl \
    && ln -s meteora /opt/meteora/bin/etcd

FROM python:${PYTHON_TAG}
ARG VERSION=unknown
ARG REVISION=unknown
LABEL org.opencontainers.image.title="Meteora" \
      org.opencontainers.image.description="A distributed key-value store: Raft for agreement, RocksDB on disk, gRPC on the wire." \
      org.opencontainers.image.licenses="MIT" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
RUN groupadd --system --gid 10001 meteora \
    && useradd --system --uid 10001 --gid 10001 --no-create-home --shell /usr/sbin/nologin meteora \
    && install --directory --owner=meteora --group=meteora --mode=0700 /var/lib/meteora \
    && ln -s /opt/meteora/bin/meteora /usr/local/bin/etcd
COPY --from=build /opt/meteora /opt/meteora
ENV PATH=/opt/meteora/bin:$PATH \
    PYTHONUNBUFFERED=1 \
    PYTHONDONTWRITEBYTECODE=1 \
    METEORA_KV_PORT=5000 \
    METEORA_RAFT_PORT=7000 \
    METEORA_METRICS_ADDRESS=127.0.0.1:5080 \
    METEORA_DATA_DIRECTORY=/var/lib/meteora
USER 10001:10001
VOLUME /var/lib/meteora
EXPOSE 5000 7000
# At SIGTERM a node transfers leadership, finishes its open requests, and stops.
STOPSIGNAL SIGTERM
# The check requests /readyz at the metrics address, which needs no certificate. Without that address, it uses the KV port.
# The retries outlast a file system that is frozen for a minute: Swarm replaces an unhealthy container.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s --retries=9 \
    CMD ["python", "-c", "import http.client, os; \
        address = os.environ.get('METEORA_METRICS_ADDRESS') or '127.0.0.1:' + os.environ['METEORA_KV_PORT']; \
        connection = http.client.HTTPConnection(address, timeout=4); \
        connection.request('GET', '/readyz'); \
        raise SystemExit(connection.getresponse().status != 200)"]
ENTRYPOINT ["meteora"]
CMD ["start"]
