# In the root of the sources: docker build -f contrib/docker/Dockerfile -t kvtwist .
FROM python:3.13-bookworm AS build
WORKDIR /src
COPY setup.py pyproject.toml README.md LICENSE ./
COPY kvtwist kvtwist
COPY twisted twisted
RUN KVTWIST_COMPILE=1 pip wheel --wheel-dir /wheels '.[sql,redis]'

FROM python:3.13-slim-bookworm
RUN --mount=from=build,source=/wheels,target=/wheels \
    pip install --no-cache-dir --no-index --find-links /wheels 'kvtwist[sql,redis]'
RUN install -d -o 10001 -g 10001 -m 700 /var/lib/kvtwist
USER 10001:10001
WORKDIR /var/lib/kvtwist
VOLUME /var/lib/kvtwist
EXPOSE 6379 8001 8101 8500
ENTRYPOINT ["twistd", "--nodaemon", "kvnode"]
