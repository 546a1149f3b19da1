"""The programs of load.sh. Each repeats its step until the file `go` exists, and then checks."""

import fcntl
import itertools
import multiprocessing
import os
import sqlite3
import time
from pathlib import Path


def steps():
    for step in itertools.count(1):
        yield step
        time.sleep(0.02)
        if os.path.exists("go"):
            return


def append(app, name):
    log = os.open(app / "log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    for step in steps():
        os.write(log, f"{name} {step}\n".encode())

    lines = [line.split() for line in (app / "log").read_text().splitlines()]
    assert [int(number) for by, number in lines if by == name] == list(range(1, step + 1))
    return step


def alone(name):
    """Fails if another program is here at the same time."""
    os.mkdir(name)
    time.sleep(0.005)
    os.rmdir(name)


def count(app, lock):
    for step in steps():
        with open(app / "counter.lock", "a") as file:
            lock(file, fcntl.LOCK_EX)
            alone("counting")
            (app / "counter").write_text(str(int((app / "counter").read_text()) + 1))
    return step


def take_tickets(host):
    ticket = Path(host, "lock/tickets", host)
    for step in steps():
        ticket.write_text(str(os.getpid()))
        alone("ticket")
        ticket.unlink()
    return step


def insert(app, journal):
    database = sqlite3.connect(app / f"{journal}.db", isolation_level=None)
    database.executescript(f"pragma journal_mode={journal}; pragma wal_autocheckpoint=50")
    database.execute("create table steps(step integer primary key)")
    for step in steps():
        database.execute("insert into steps values(?)", [step])

    assert database.execute("select count(*) from steps").fetchone() == (step,)
    assert database.execute("pragma integrity_check").fetchone() == ("ok",)
    return step


def create(app):
    for step in steps():
        (app / f"remote-{step}").mkdir()
        (app / "conf.new").write_text(str(step))
        (app / "conf.new").rename(app / "conf")
    return step


def read(app):
    newest = 0
    for step in steps():
        version = int((app / "conf").read_text())
        assert version >= newest, (version, newest)
        newest = version
    return step


def run(program):
    return program[0].__name__, program[0](*program[1:])


if __name__ == "__main__":
    here, volume, other = Path("h/app"), Path("volume"), Path("o/app")
    programs = [
        (append, here, "here"), (append, volume, "volume"), (append, other, "other"),
        (count, here, fcntl.flock), (count, volume, fcntl.lockf), (count, other, fcntl.flock),
        (take_tickets, "h"), (take_tickets, "o"),
        (insert, here, "delete"), (insert, volume, "wal"),
        (create, other), (read, volume),
    ]
    with multiprocessing.Pool(len(programs)) as pool:
        results = sorted(pool.imap_unordered(run, programs))

    print(results)
    assert all(done > 1 for _, done in results)
    counted = sum(done for name, done in results if name == "count")
    assert int((other / "counter").read_text()) == counted
