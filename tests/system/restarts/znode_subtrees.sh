# The ZooKeeper clients of a host with --read work in its subtrees, and see no other znode.
kill -INT "${pid[h]}"; wait "${pid[h]}"
kill -INT "${pid[o]}"; wait "${pid[o]}"
rm -r h.data
launch o --zookeeper 127.0.0.1:2182
soon mkdir -m 777 o/zk/{shop,other}
echo v1 | tee o/zk/{shop,other}/conf

is_ready() { grep -qE "\"pid\": *${pid[$1]}," "$1/.keepfs/status.json" && ls "$1"; }
token=$(keepfs token --at o.data --read /zk/shop --write /zk/shop)
start --zookeeper 127.0.0.1:2181

/usr/bin/python3 <<'END'
import threading
from pathlib import Path
from kazoo.client import KazooClient

client = KazooClient("127.0.0.1:2181", timeout=30)
client.start(60)
assert client.get_children("/") == ["shop"]
assert client.exists("/other/conf") is None

changed = threading.Event()
assert client.get("/shop/conf", watch=lambda event: changed.set())[0] == b"v1\n"
Path("o/zk/shop/conf").write_text("v2")
assert changed.wait(60) and client.get("/shop/conf")[0] == b"v2"

client.create("/shop/member", b"here", ephemeral=True)
assert Path("o/zk/shop/member").read_text() == "here"
client.stop()
END
soon not test -e o/zk/shop/member
