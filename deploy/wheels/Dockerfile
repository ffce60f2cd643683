# The image in which cibuildwheel builds the wheels; see docs/deployment/wheels.md.
# It is based on Debian, because the manylinux images have no lua-cjson library to link with.
ARG PYTHON=3.11
FROM python:${PYTHON}-slim-bookworm
RUN apt-get update && apt-get upgrade -y && apt-get install -y --no-install-recommends \
    gcc g++ make libc6-dev zlib1g-dev libssl-dev libnghttp2-dev libbrotli-dev libre2-dev libluajit-5.1-dev lua-cjson-dev
RUN pip install --no-cache-dir auditwheel build patchelf wheel
# cibuildwheel expects the layout of a manylinux image, and runs its own helper code with the interpreter in cp39-cp39.
RUN tag=$(python -c 'import sys; print("cp%d%d" % sys.version_info[:2])') \
    && mkdir /opt/python && ln -s /usr/local /opt/python/$tag-$tag && ln -s /usr/local /opt/python/cp39-cp39
