# One image for every service: `docker run IMAGE gateway -c /etc/fastcore/gateway.yaml`.
# It is meant for linux/amd64 and linux/arm64. `--build-arg PYTHON=3.15` selects another version of Python.
ARG PYTHON=3.14
FROM python:${PYTHON}-slim-trixie AS build
WORKDIR /source
COPY . .
RUN apt-get update && apt-get install -y --no-install-recommends make && tools/system-packages build
# Constraints do not apply to pip's isolated build environment, so the pinned build requirements are installed first.
RUN python tools/requirements build >build.txt && pip install --no-cache-dir -c constraints.txt -r build.txt \
    && pip wheel --no-cache-dir --no-build-isolation --no-deps --wheel-dir dist .
RUN python -m venv /opt/fastcore && /opt/fastcore/bin/pip install --no-cache-dir -c constraints.txt "$(ls dist/*.whl)[all]"

FROM python:${PYTHON}-slim-trixie
RUN apt-get update && apt-get install -y --no-install-recommends zlib1g libssl3t64 libnghttp2-14 libbrotli1 libre2-11 liblua5.1-0 lua-bitop \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --system --create-home --home-dir /var/lib/fastcore fastcore
COPY --from=build /opt/fastcore /opt/fastcore
ENV PATH=/opt/fastcore/bin:$PATH
USER fastcore
WORKDIR /var/lib/fastcore
# TERM drains: in-flight requests finish before the container stops.
STOPSIGNAL SIGTERM
# The exec form makes the command PID 1, which forwards signals and reaps orphans itself.
ENTRYPOINT ["fastcore"]
CMD ["--help"]
