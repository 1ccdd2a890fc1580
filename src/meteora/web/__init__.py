"""Plain HTTP, usually on a port that also serves gRPC: requests, responses and routing.

`messages` defines the request and response types. `application` routes requests to handlers and enforces the shared
limits. `over_http2` adapts HTTP/2 requests, and `meteora.http1` adapts HTTP/1.1 requests.

Rules:

- A handler receives a complete request and is independent of the HTTP version.
- Request body sizes and concurrent handler calls are limited. A response may be aborted if the client reads it too
  slowly.
- GET and HEAD must not change stored data, because any web page can make a browser send them.
"""

from meteora.web.application import Handler, WebApplication
from meteora.web.messages import Request, Response, text_response
from meteora.web.over_http2 import Http2Gateway

__all__ = ["Handler", "Http2Gateway", "Request", "Response", "WebApplication", "text_response"]
