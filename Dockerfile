# One image for every service. See docs/deployment/container.md.
# It is meant for linux/amd64 and linux/arm64. `--build-arg PYTHON=3.15` selects another version of Python.
ARG PYTHON=3.14

# This stage selects what the compiler reads, so that a change to any other file does not compile the modules again.
FROM python:${PYTHON}-slim-trixie AS sources
WORKDIR /all
COPY constraints.txt ./
COPY src src
RUN mkdir /native && grep -E '^(Cython|setuptools)==' constraints.txt >/native/build.txt \
    && find src \( -name '*.pyx' -o -name '*.px[di]' \) -exec cp --parents {} /native \;

FROM python:${PYTHON}-slim-trixie AS build
WORKDIR /source
COPY tools/system-packages tools/quietly tools/check-platform tools/requirements tools/
COPY cext/libraries cext/
RUN apt-get update && apt-get install -y --no-install-recommends make && tools/system-packages build
COPY --from=sources /native/build.txt ./
RUN pip install --no-cache-dir -r build.txt
COPY setup.py ./
COPY cext cext
COPY --from=sources /native/src src
RUN python setup.py -q build_ext --build-lib /compiled && rm -rf build src

COPY pyproject.toml constraints.txt ./
RUN python tools/requirements core all >all.txt && python -m venv /opt/fastcore \
    && /opt/fastcore/bin/pip install --no-cache-dir -c constraints.txt -r all.txt
COPY README.md LICENSE ./
COPY src src
RUN FASTCORE_MODULES=none pip wheel --no-cache-dir --no-build-isolation --no-deps --wheel-dir dist . \
    && /opt/fastcore/bin/pip install --no-cache-dir --no-deps dist/*.whl \
    && cp -r /compiled/. /opt/fastcore/lib/python3.*/site-packages

FROM python:${PYTHON}-slim-trixie
RUN apt-get update && apt-get install -y --no-install-recommends zlib1g libssl3t64 libnghttp2-14 libbrotli1 libre2-11 liblua5.1-0 lua-bitop \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --system --create-home --home-dir /var/lib/fastcore fastcore
COPY --from=build /opt/fastcore /opt/fastcore
ENV PATH=/opt/fastcore/bin:$PATH
# A published port does not reach the container's loopback address, so the services must not listen there by default.
ENV FASTCORE_CONTAINER=1
USER fastcore
WORKDIR /var/lib/fastcore
# TERM drains: in-flight requests finish before the container stops.
STOPSIGNAL SIGTERM
# The exec form makes the command PID 1, which forwards signals and reaps orphans itself.
ENTRYPOINT ["fastcore"]
CMD ["--help"]
