# Sourced by scenarios. With the PATH $renamed, each program of src/procfs/programs.rs runs as a
# copy whose name keepfs does not know.
mkdir renamed copies
table=$(sed -n '/^const TABLE/,/^];/p' "$here/../../../src/procfs/programs.rs")
for name in $(grep -oE '\b[a-z][a-z0-9.-]*' <<<"$table" | sort -u); do
    program=$(PATH=$PATH:/usr/lib/openssh type -P "$name") || continue
    [ "$name" = keepfs ] && ln -s "$program" "copies/$name.x" || cp "$program" "copies/$name.x"
    printf '#!/bin/sh\nexec %s "$@"\n' "$work/copies/$name.x" >"renamed/$name"
done
chmod +x renamed/*

renamed=$work/renamed:$PATH
equal "$(PATH=$renamed bash -c 'cat /proc/{$$,self}/comm; :' | xargs)" 'bash.x cat.x'
