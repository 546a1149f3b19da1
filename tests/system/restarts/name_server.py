"""A name server on 127.0.53.1. The file `names/NAME` has the IPv4 addresses of NAME.

It is silent while the file `silent` exists, and answers after a second while `slow` does.
"""

import socket
import struct
import threading
from pathlib import Path

TYPE_A = 1
NO_SUCH_NAME = 3

server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind(("127.0.53.1", 53))

while True:
    query, client = server.recvfrom(512)
    if Path("silent").exists():
        continue

    labels, at = [], 12
    while query[at]:
        labels.append(query[at + 1 : at + 1 + query[at]].decode())
        at += 1 + query[at]
    (kind,) = struct.unpack_from(">H", query, at + 1)

    file = Path("names", ".".join(labels))
    addresses = file.read_text().split() if file.exists() and kind == TYPE_A else []
    flags = 0x8180 if file.exists() else 0x8180 | NO_SUCH_NAME
    reply = query[:2] + struct.pack(">5H", flags, 1, len(addresses), 0, 0) + query[12 : at + 5]
    for address in addresses:
        reply += struct.pack(">3HIH", 0xC00C, TYPE_A, 1, 0, 4) + socket.inet_aton(address)
    threading.Timer(int(Path("slow").exists()), server.sendto, (reply, client)).start()
