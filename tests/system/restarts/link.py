"""Connects its own network namespace to the replicas in that of process 1, over a poor link.

Usage: unshare --net python3 link.py PREFIX
The file PREFIX.rate limits the bytes per second to the host, and PREFIX.delay sets the seconds in
each direction. PREFIX.down and PREFIX.up get a line with the size of everything that passes.
"""
import ctypes, os, queue, socket, subprocess, sys, threading, time

prefix = sys.argv[1]


def setting(name):
    with open(f"{prefix}.{name}", "a+") as file:
        file.seek(0)
        return float(file.read() or 0)


def spawn(function, *arguments):
    threading.Thread(target=function, args=arguments).start()


def receive(source, packets, direction):
    with open(f"{prefix}.{direction}", "a", buffering=1) as sizes:
        try:
            while data := source.recv(16384):
                print(len(data), file=sizes)
                packets.put((time.monotonic() + setting("delay"), data))
                if direction == "down" and (rate := setting("rate")):
                    time.sleep(len(data) / rate)
        except OSError:
            pass
    packets.put(None)


def deliver(packets, target):
    try:
        for due, data in iter(packets.get, None):
            time.sleep(max(0, due - time.monotonic()))
            target.sendall(data)
        target.shutdown(socket.SHUT_RDWR)
    except OSError:
        pass


def serve(listener):
    while True:
        host, _ = listener.accept()
        replica = socket.socket()
        replica.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16384)
        replica.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
        if replica.connect_ex(listener.getsockname()):
            host.close()
            continue

        for source, target, direction in (host, replica, "up"), (replica, host, "down"):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            packets = queue.Queue()
            spawn(receive, source, packets, direction)
            spawn(deliver, packets, target)


def start(listeners):
    # This moves only the calling thread, and those that it starts.
    assert ctypes.CDLL(None).setns(os.open("/proc/1/ns/net", os.O_RDONLY), 0) == 0
    for listener in listeners:
        spawn(serve, listener)
    open(f"{prefix}.down", "a").close()


subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
spawn(start, [socket.create_server(("127.0.0.1", number)) for number in (7001, 7002, 7003)])
threading.Event().wait()
