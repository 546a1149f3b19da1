# In /zk, what a command leaves behind is a znode. Only an editor's own files stay hidden.
serve_zookeeper
mkdir h/zk/d; cd h/zk/d
there=$work/o/zk/d
echo old >conf

cp conf conf~; echo old | keepfs put '#conf#'; echo old >.other.swp
for name in conf~ '#conf#' .other.swp; do holds "$there/$name" old; done

job=$(sh -c 'name=$(mktemp job.XXXXXX); echo work >$name; echo $name')
soon holds "$there/$job" work
/usr/bin/python3 -c 'import os, tempfile, time
descriptor, _ = tempfile.mkstemp(dir="."); os.write(descriptor, b"served"); os.close(descriptor)
time.sleep(600)' &
soon sh -c "grep served $there/tmp*"
kill $!

# A hidden file covers no znode, and is one once another program has written it.
for name in first second; do
    echo old >$name
    vim -N -u NONE -i NONE -es --cmd 'set backup backupskip=' -c s/old/new/ -c wq $name
    holds $name~ old; never test -e "$there/$name~"
done
echo stored >"$there/first~"; holds first~ stored
cp second second~; soon holds "$there/second~" new

job=$(mktemp job.XXXXXX); echo last >"$job"
cd "$work"
kill -INT "${pid[h]}"; wait "${pid[h]}"
holds "$there/$job" last
