# What an operator's tools do to the znodes of an application.
serve_zookeeper
never sh -c "keepfs doctor --at $work/o | grep -e --atomic"

/usr/bin/python3 - <<'PY'
import subprocess, threading
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl

def sh(script):
    code = subprocess.run(["bash", "-c", script]).returncode
    zk.sync("/")
    return code

zk = KazooClient("127.0.0.1:2181", timeout=40, auth_data=[("digest", "app:password")])
zk.start(60)
secret = [make_digest_acl("app", "password", all=True)]

ways = ["mv f $F", "cp -p f $F", "install f $F", "rsync -a f $F; rsync -a f $F", "keepfs put $F <f",
        "sed -i s/old/newer/ $F", "perl -pi -e s/old/newer/ $F", "tar -c f | tar -xC ${F%/f}",
        "diff $F f | patch $F", "/usr/bin/python3 -m zipfile -c z.zip f; unzip -o z.zip -d ${F%/f}",
        "mkdir -p d; cp f d; keepfs publish d ${F%/f}",
        "vim -N -u NONE -i NONE -es -c 'set backupskip= updatecount=9' -c \"e $F\" -c s/old/newer/ -c wq"]
for number, way in enumerate(ways):
    zk.create(f"/{number}")
    zk.create(f"/{number}/f", b"old\n", acl=secret)
    assert sh(f"echo newer >f; F=h/zk/{number}/f; {way}") == 0, way

    data, stat = zk.get(f"/{number}/f")
    assert (data, stat.version, zk.get_acls(f"/{number}/f")[0]) == (b"newer\n", 1, secret), way
    assert zk.exists(f"/{number}").cversion == 1, way
    assert sh(f"test -z \"$(find o/zk/{number}/f -perm /007)\"") == 0, way

# A directory is private until all of it has arrived.
arrived = threading.Event()
zk.exists("/d/f", lambda event: arrived.set())
assert sh("mv d h/zk") == 0 and arrived.wait(60)

zk.delete(zk.create("/counted/n-", sequence=True, makepath=True))
zk.create("/live/leader", ephemeral=True, makepath=True)
for path in "counted", "live", "live/leader", "0", "0/f":
    for target in "h/zk/aside", "h/aside":
        assert sh(f"mv h/zk/{path} {target} 2>/dev/null || test -e {target}") != 0, path
assert sh("mv h/zk/d h/zk/e") == 0 and zk.get("/e/f")[0] == b"newer\n"
PY
grep -q 'refused to move the znode /zk/live,' h.log

keepfs role o/zk --no-atomic
remedy=$(keepfs doctor --at "$work/o" | grep -o 'keepfs role .*zk --atomic')
$remedy
never sh -c "keepfs doctor --at $work/o | grep -e --atomic"
