#!/usr/bin/python3
"""Compares keepfs with ZooKeeper and etcd on slow disks and on slow links.

Usage, as root: benches/slow_hosts.py KEEPFS [ROUNDS [CASE...]]

Needs gcc, iproute2, strace, etcd-server, python3-kazoo, libzookeeper-java and Java.
KEEPFS_TEST_ZOOKEEPER is the class path of another ZooKeeper than the installed one.

The cases `600` and `1200` kill the leader while each sync takes so many milliseconds. In `leader`
and `follower`, that host writes large values over slow links. Each turn has a new cluster in
namespaces of its own, with its data in $TMPDIR. Prints Markdown, with medians of 3 rounds by
default. Exits with 1 if a case cannot be set up; writes that fail are a result.
"""

import base64
import ctypes
import http.client
import json
import math
import os
import signal
import socket
import statistics
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

from kazoo.client import KazooClient
from kazoo.exceptions import KazooException

import scratch

CASES = ["600", "1200", "leader", "follower"]
HOSTS = {host: f"10.{host}.0.2" for host in (1, 2, 3)}
LINK = "tbf rate 10mbit burst 32k latency 50ms"
SMALL = b"x" * 100
LARGE_BYTES = 1_000_000
LARGE_WRITERS = 16
WRITE_INTERVAL = 0.25
CALM_WRITES = 12
WAIT_SECONDS = 60
SMALL_KEYS = [f"small-{number}" for number in range(int(WAIT_SECONDS / WRITE_INTERVAL))]
LARGE_KEYS = [f"large-{number}" for number in range(LARGE_WRITERS)]
ERRORS = (OSError, KazooException, http.client.HTTPException)
SCRIPT = Path(__file__).resolve()
CLASS_PATH = os.environ.get("KEEPFS_TEST_ZOOKEEPER", "/usr/share/java/zookeeper.jar")

# A link's queue is between two routers. On the host itself, it would hold the sender back
# instead of dropping packets.
NETWORK = """
mount -t tmpfs none /run
router() { ip netns add $1; ip netns exec $1 sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'; }
plug() { ip -n $1 address add $3/24 dev $2; ip -n $1 link set $2 up; }
router core
for n in 1 2 3; do
    router edge$n
    ip netns add host$n
    ip -n edge$n link add wan type veth peer name wan$n netns core
    ip -n edge$n link add lan type veth peer name lan netns host$n
    plug core wan$n 10.$n.1.1; plug edge$n wan 10.$n.1.2
    plug edge$n lan 10.$n.0.1; plug host$n lan 10.$n.0.2
    ip -n host$n link set lo up
    ip -n host$n route add default via 10.$n.0.1 congctl cubic
    ip -n edge$n route add default via 10.$n.1.1
    ip -n core route add 10.$n.0.0/24 via 10.$n.1.2
done
"""


def enter(host: int) -> None:
    """Moves this thread to a host's network, with the threads and processes that it will start."""
    with open(f"/run/netns/host{host}") as namespace:
        if ctypes.CDLL(None).setns(namespace.fileno(), 0) != 0:
            sys.exit(f"cannot enter host {host}")


def wait_for(what: str, attempt):
    deadline = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        try:
            if result := attempt():
                return result
        except ERRORS:
            pass
        time.sleep(0.1)
    sys.exit(f"no {what} after {WAIT_SECONDS} s")


class System:
    """Three servers. `connect` returns a host's client: a function that replaces a value."""

    environment = {"LD_PRELOAD": "/run/probe.so"}

    def __init__(self, keepfs: str):
        self.keepfs = keepfs
        self.servers = {}

    def start(self, host: int) -> None:
        enter(host)
        environment = self.environment | {"PATH": os.environ["PATH"], "KEEPFS_NOTIFY": "off"}
        with open(f"{host}.log", "w") as log:
            command = self.command(host)
            self.servers[host] = subprocess.Popen(command, env=environment, stdout=log, stderr=log)

    def roles(self) -> list[int]:
        """Returns the hosts, with the leader first."""
        leader = wait_for("leader", lambda: next(filter(self.leads, HOSTS), None))
        return [leader, *(host for host in HOSTS if host != leader)]

    def delay_syncs(self, host: int, milliseconds: int) -> None:
        with open(f"/run/{self.servers[host].pid}", "r+b") as state:
            state.write(struct.pack("Q", milliseconds * 1000))

    def delayed_syncs(self, host: int) -> int:
        return struct.unpack_from("QQ", Path(f"/run/{self.servers[host].pid}").read_bytes())[1]


class Keepfs(System):
    def command(self, host: int) -> list[str]:
        if not Path("key").exists():
            Path("key").touch(0o600)
            key = subprocess.check_output([self.keepfs, "key"], stderr=subprocess.DEVNULL)
            Path("key").write_bytes(key)

        members = ",".join(f"h{name}={address}:7411" for name, address in HOSTS.items())
        options = f"""--config /dev/null --name h{host} --data data{host} --key key
            --listen {HOSTS[host]}:7411 --bootstrap {members} --mount /run/mount{host}"""
        return [self.keepfs, "serve", *options.split()]

    def status(self, host: int) -> dict:
        return json.loads(Path(f"/run/mount{host}/.keepfs/status.json").read_text())

    def leads(self, host: int) -> bool:
        return self.status(host)["role"] == "leader"

    def connect(self, host: int):
        wait_for("session", lambda: self.status(host)["session"])
        return lambda key, value: Path(f"/run/mount{host}/{key}").write_bytes(value)


class ZooKeeper(System):
    def command(self, host: int) -> list[str]:
        Path(f"data{host}").mkdir()
        Path(f"data{host}/myid").write_text(str(host))
        settings = "tickTime=2000 initLimit=10 syncLimit=5 clientPort=2181 admin.enableServer=false"
        members = [f"server.{name}={address}:2888:3888" for name, address in HOSTS.items()]
        lines = [*settings.split(), f"dataDir=data{host}", *members]
        Path(f"{host}.cfg").write_text("\n".join(lines))

        program = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        return ["java", "-Xmx1000m", "-cp", CLASS_PATH, program, f"{host}.cfg"]

    def leads(self, host: int) -> bool:
        enter(host)
        with socket.create_connection(("127.0.0.1", 2181), WAIT_SECONDS) as connection:
            connection.sendall(b"srvr")
            return b"Mode: leader" in connection.makefile("rb").read()

    def connect(self, host: int):
        enter(host)
        promptly = {"max_tries": -1, "delay": 0.05, "backoff": 1, "max_jitter": 0}
        client = KazooClient("127.0.0.1:2181", timeout=30, connection_retry=promptly)
        client.logger.disabled = True
        client.start(WAIT_SECONDS)
        return lambda key, value: client.set(key, value) if value else client.ensure_path(key)


class Etcd(System):
    """Go makes its system calls without libc, so strace takes the place of the probe."""

    environment = {}

    def command(self, host: int) -> list[str]:
        members = ",".join(f"h{name}=http://{address}:2380" for name, address in HOSTS.items())
        peer, client = f"http://{HOSTS[host]}:2380", "http://127.0.0.1:2379"
        return f"""etcd --name h{host} --data-dir data{host} --initial-cluster {members}
            --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}
            --listen-client-urls {client} --advertise-client-urls {client}""".split()

    def call(self, host: int, path: str, **fields: bytes) -> dict:
        """Asks the server's own gateway, which keeps its gRPC connection."""
        enter(host)
        body = json.dumps({name: base64.b64encode(it).decode() for name, it in fields.items()})
        connection = http.client.HTTPConnection("127.0.0.1", 2379, WAIT_SECONDS)
        connection.request("POST", f"/v3/{path}", body, {"Connection": "close"})

        response = connection.getresponse()
        if response.status != 200:
            raise OSError(response.read().decode())
        return json.load(response)

    def leads(self, host: int) -> bool:
        status = self.call(host, "maintenance/status")
        return status.get("leader") == status["header"]["member_id"]

    def connect(self, host: int):
        return lambda key, value: self.call(host, "kv/put", key=key.encode(), value=value)

    def delay_syncs(self, host: int, milliseconds: int) -> None:
        command = f"""strace -f -p {self.servers[host].pid} -o /run/trace{host}
            -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_enter={milliseconds}ms"""
        with open(f"/run/attached{host}", "w") as log:
            subprocess.Popen(command.split(), stderr=log)
        wait_for("strace", lambda: " attached" in Path(log.name).read_text())

    def delayed_syncs(self, host: int) -> int:
        return Path(f"/run/trace{host}").read_text().count("(DELAYED)")


SYSTEMS = {"keepfs": Keepfs, "ZooKeeper": ZooKeeper, "etcd": Etcd}


class Write(threading.Thread):
    """One attempt. `succeeded` is the time of its success, and infinite without one."""

    def __init__(self, client, key: str, value: bytes):
        super().__init__(daemon=True)
        self.call = lambda: client(key, value)
        self.began = time.monotonic()
        self.succeeded = math.inf
        self.error = None
        self.start()

    def run(self) -> None:
        try:
            self.call()
            self.succeeded = time.monotonic()
        except ERRORS as error:
            self.error = f"{error!r:.80} after {time.monotonic() - self.began:.0f} s"


def write_small(client, is_over=lambda writes: first_success(writes) < math.inf) -> list[Write]:
    """Starts small writes at an interval, so one that a dead leader has lost holds nothing up."""
    writes = []
    for key in SMALL_KEYS:
        writes.append(Write(client, key, SMALL))
        time.sleep(WRITE_INTERVAL)
        if is_over(writes):
            break
    return writes


def first_success(writes: list[Write]) -> float:
    return min((write.succeeded for write in writes), default=math.inf)


def finish(writes: list[Write]) -> None:
    for write in writes:
        write.join(write.began + WAIT_SECONDS - time.monotonic())


def crash(system: System, clients: dict, milliseconds: int) -> dict:
    for host in HOSTS:
        system.delay_syncs(host, milliseconds)
    writes = write_small(clients[system.roles()[1]])
    finish(writes)

    fastest = min(write.succeeded - write.began for write in writes)
    if fastest < milliseconds / 1000:
        sys.exit(f"the fastest write takes {fastest:.3f} s with syncs of {milliseconds} ms")
    wait_for("delayed sync on each server", lambda: all(map(system.delayed_syncs, HOSTS)))
    time.sleep(2 * milliseconds / 1000)

    leader, survivor, _ = system.roles()
    killed = time.monotonic()
    system.servers[leader].kill()
    seconds = first_success(write_small(clients[survivor])) - killed
    return {f"Leader killed, syncs of {milliseconds:,} ms: next write, s": seconds}


def crowd(system: System, clients: dict, role: str) -> dict:
    leader, follower, other = system.roles()
    busy = leader if role == "leader" else follower
    writers = [(system.connect(busy), key, os.urandom(LARGE_BYTES)) for key in LARGE_KEYS]
    for host in HOSTS:
        for end in [f"core qdisc add dev wan{host}", f"edge{host} qdisc add dev wan"]:
            subprocess.run(f"tc -n {end} root {LINK}".split(), check=True)

    def is_calm(small: list[Write]) -> bool:
        # The bytes of a large write that has failed may still be on their way.
        is_prompt = all(it.succeeded - it.began < WRITE_INTERVAL for it in small[-CALM_WRITES:])
        return is_prompt and not any(write.is_alive() for write in large)

    large = [Write(*writer) for writer in writers]
    small = write_small(clients[other], is_calm)
    finish(large + small)
    for error in sorted({write.error for write in large + small if write.error}):
        print(" ", error, file=sys.stderr)

    waits = [first_success(small[at:]) - write.began for at, write in enumerate(small)]
    rows = {
        "slowest small write, s": max(write.succeeded - write.began for write in small),
        "longest wait with retries, s": max(waits),
        "failed small writes": [sum(it.succeeded == math.inf for it in small), len(small)],
        "failed large writes": [sum(it.succeeded == math.inf for it in large), len(large)],
    }
    return {f"Large writers on the {role}: {row}": figure for row, figure in rows.items()}


def take_turn(keepfs: str, name: str, case: str) -> None:
    subprocess.run(["bash", "-ec", NETWORK], check=True)
    compiler = 'cc -O2 -U_FORTIFY_SOURCE -shared -fPIC -DDIRECTORY="/run" -o /run/probe.so'
    subprocess.run([*compiler.split(), SCRIPT.parents[1] / "tests/support/probe.c"], check=True)

    system = SYSTEMS[name](keepfs)
    try:
        for host in HOSTS:
            system.start(host)
        leader = system.roles()[0]
        clients = {host: system.connect(host) for host in HOSTS}

        for key in SMALL_KEYS + LARGE_KEYS:
            clients[leader](key, b"")
        for client in clients.values():
            for key in SMALL_KEYS:
                client(key, SMALL)

        rows = crash(system, clients, int(case)) if case.isdigit() else crowd(system, clients, case)
        print(json.dumps(rows), flush=True)
    finally:
        # A thread that waits for a mount would keep this process from ending.
        for server in system.servers.values():
            server.kill()


def measure(keepfs: str, name: str, case: str) -> dict:
    # All processes, mounts and links end with these namespaces.
    unshare = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc"]
    with scratch.directory() as work:
        command = [*unshare, sys.executable, SCRIPT, "--turn", keepfs, name, case]
        ran = subprocess.run(command, cwd=work, stdout=subprocess.PIPE, text=True)
        if ran.returncode != 0:
            subprocess.run(["tail", "-n", "5", *Path(work).glob("*.log"), "-"], input=b"", stdout=2)
            sys.exit(f"cannot measure {name} in the case {case}")

    print(name, ran.stdout, end="", file=sys.stderr)
    return json.loads(ran.stdout)


def cell(figures: list) -> str:
    if isinstance(figures[0], list):
        return "{} of {}".format(*map(sum, zip(*figures)))

    summary = statistics.median(figures), min(figures), max(figures)
    text = "{:.2f} ({:.2f} to {:.2f})".format(*summary).replace("inf", "failed")
    return "failed" if min(figures) == math.inf else text


def ratio(keepfs: list, zookeeper: list) -> str:
    if isinstance(keepfs[0], list) or math.inf in keepfs + zookeeper:
        return ""
    return f"{statistics.median(zookeeper) / statistics.median(keepfs):.2f}"


def main(keepfs: str, rounds: str = "3", *cases: str) -> None:
    if not rounds.isdigit() or not set(cases) <= set(CASES):
        sys.exit(__doc__)
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    table = {}
    for case in list(cases or CASES) * int(rounds):
        for name in SYSTEMS:
            for row, figure in measure(os.path.realpath(keepfs), name, case).items():
                table.setdefault(row, {}).setdefault(name, []).append(figure)

    print("| Median (range) | keepfs | ZooKeeper | etcd | Ratio |\n|---|---|---|---|---|")
    for row, figures in table.items():
        cells = [row, *map(cell, figures.values()), ratio(figures["keepfs"], figures["ZooKeeper"])]
        print("|", " | ".join(cells), "|")


if __name__ == "__main__":
    if os.getpid() == 1 and sys.argv[1:2] == ["--turn"]:
        take_turn(*sys.argv[2:])
    else:
        main(*sys.argv[1:]) if len(sys.argv) > 1 else sys.exit(__doc__)
