import fcntl, os, sys, threading, time

act, path, *rest = sys.argv[1:]
text = os.environ["TEXT"].encode() + b"\n"
for _ in range(4):
    threading.Thread(target=time.sleep, args=[600], daemon=True).start()


def hold():
    print("held", flush=True)
    sys.stdin.read()


if act in ("print", "die"):
    os.write(1, text)
    if act == "die":
        os.kill(os.getpid(), 9)
elif act == "leave":
    os.write(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC), text)
elif act == "lock":
    fcntl.flock(os.open(path, os.O_RDWR | os.O_CREAT), fcntl.LOCK_EX)
    hold()
elif act == "claim":
    os.rename(path, *rest)
    hold()
else:
    with open(path, "wb") as file:
        file.write(text if act == "save" else b"%d\n" % os.getpid())
    if act == "enter":
        hold()
