"""An HTTP server that responds with its name. Usage: draining_server.py PORT NAME

At SIGTERM it closes its port, but keeps running until its standard input is closed.
"""

import signal
import socketserver
import sys
import threading
from http.server import BaseHTTPRequestHandler


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        name = sys.argv[2].encode()
        head = b"HTTP/1.0 200 OK\r\nContent-Length: %d\r\n\r\n" % len(name)
        self.wfile.write(head + name)


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True


def close_port(*_):
    server.shutdown()
    server.server_close()
    print("draining", flush=True)


server = Server(("127.0.0.1", int(sys.argv[1])), Handler)
signal.signal(signal.SIGTERM, close_port)
threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
sys.stdin.read()
