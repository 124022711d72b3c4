# In the root of the sources: DOCKER_BUILDKIT=1 docker build -f contrib/docker/Dockerfile -t kvtwist:0.12.0 .
FROM python:3.14-bookworm AS build
WORKDIR /src
COPY setup.py pyproject.toml README.md LICENSE ./
COPY kvtwist kvtwist
COPY twisted twisted
# A Docker without BuildKit fails at this mount, before it has compiled anything.
RUN --mount=type=cache,target=/root/.cache/pip \
    KVTWIST_COMPILE=1 pip wheel --wheel-dir /wheels '.[sql,redis]'

FROM python:3.14-slim-bookworm
RUN --mount=from=build,source=/wheels,target=/wheels \
    pip install --no-cache-dir --no-index --find-links /wheels 'kvtwist[sql,redis]'
# This writes Twisted's plugin cache, which the user below cannot.
RUN twistd --help > /dev/null
RUN install -d -o 10001 -g 10001 -m 700 /var/lib/kvtwist
USER 10001:10001
WORKDIR /var/lib/kvtwist
VOLUME /var/lib/kvtwist
EXPOSE 6379 8001 8101 8500
ENTRYPOINT ["twistd", "--nodaemon", "kvnode"]
