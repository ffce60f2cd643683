# The image of the application and its workers. It has fastcore's client, and none of the servers' requirements.
# The client comes from a clone of fastcore: `docker build -t orders --build-context client=CLONE/src/client .`
FROM python:3.14-slim-trixie
WORKDIR /srv/app
COPY requirements.txt ./
RUN pip install --no-cache-dir -r requirements.txt
COPY --from=client . /tmp/client
RUN pip install --no-cache-dir /tmp/client && rm -r /tmp/client
COPY orders.py ./
RUN chmod -R a+rX . && useradd --system --create-home app
USER app
