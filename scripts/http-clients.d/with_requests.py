"""Tests a sidecar's HTTP API with the Python library requests, for scripts/http-clients.

The first argument is the sidecar's URL, and the variable TOKEN holds its bearer token.
"""

import gzip
import json
import os
import sys
from http import HTTPStatus

import requests


def expect(status: int, response: requests.Response) -> requests.Response:
    request = response.request
    assert response.status_code == status, (request.method, request.url, response.status_code)
    return response


def main(base_url: str) -> None:
    session = requests.Session()
    session.headers["Authorization"] = f"Bearer {os.environ['TOKEN']}"
    url, value = f"{base_url}/v1/kv/python/é a", os.urandom(100_000)
    # The first request lacks the token. The second requires the key to exist, which it does not.
    expect(HTTPStatus.UNAUTHORIZED, requests.get(url))
    expect(HTTPStatus.PRECONDITION_FAILED, session.put(url, data=value, headers={"If-Match": "*"}))

    # requests sends an iterator with chunked transfer encoding.
    chunks = iter([value[:7], value[7:]])
    etag = expect(HTTPStatus.OK, session.put(url, data=chunks)).headers["ETag"]
    expect(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, session.put(url, data=bytes(10 << 20)))
    expect(HTTPStatus.UNSUPPORTED_MEDIA_TYPE,
           session.put(url, data=gzip.compress(value), headers={"Content-Encoding": "gzip"}))
    assert expect(HTTPStatus.OK, session.get(url)).content == value
    expect(HTTPStatus.NOT_MODIFIED, session.get(url, headers={"If-None-Match": f"W/{etag}"}))

    # requests sends booleans as "True" and "False", which the sidecar must accept.
    query = {"prefix": "python/", "keys_only": True, "count": False}
    (item,) = expect(HTTPStatus.OK, session.get(f"{base_url}/v1/kv", params=query)).json()["items"]
    assert item["key"] == "python/é a" and "value_base64" not in item

    with session.get(f"{base_url}/v1/watch", params={"prefix": "python/"}, stream=True) as watch:
        # If-Match may list several ETags, of which one must match.
        expect(HTTPStatus.OK, session.delete(url, headers={"If-Match": f'"999999", {etag}'}))
        assert json.loads(next(expect(HTTPStatus.OK, watch).iter_lines()))["type"] == "delete"
    print(f"requests {requests.__version__}: passed")


if __name__ == "__main__":
    main(sys.argv[1])
