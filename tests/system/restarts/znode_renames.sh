# A file that replaces a znode gets its ACL, so only a user who may read the file can do that.
serve_zookeeper
mkdir -m 777 h/zk/d; cd h/zk/d
user() { setpriv --reuid 1001 --regid 1001 --groups 500 "$@"; }
rename() { user /usr/bin/python3 -c 'import os, sys; os.rename(*sys.argv[1:])' "$@"; }

user sh -c 'echo mine >mine; mkdir own'
(umask 077; echo secret >private)
fails_with 'Permission denied' rename private mine
fails_with 'Permission denied' rename private own/.zk-data
holds mine mine

# A temporary file is still hidden from other hosts, but not from other users.
temporary=$(mktemp job.XXXXXX); exec 3>>"$temporary"; echo secret >&3
fails_with 'Permission denied' rename "$temporary" mine
exec 3>&-

rename private moved
fails_with 'Permission denied' user cat moved

chgrp 500 moved; chmod 640 moved
rename moved mine
equal "$(user cat mine)" secret

user sh -c 'umask 777; echo unreadable >new'
rename new mine
holds mine unreadable
