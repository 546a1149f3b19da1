# The HTTP API, beside etcd's JSON gateway or the tool for the same job.

get() { curl -fsS -H "$AUTH" "$HTTP/api/v1/$1"; }
gateway() { curl -fsS -d "$2" "http://$ETCDCTL_ENDPOINTS/v3/$1"; }
encoded() { printf %s "$1" | base64 -w 0; }

# Each makes COUNT writes on one connection. With a second argument, a read follows each write.
create() {
    local n requests=()
    for ((n = 0; n < $1; n++)); do
        requests+=(--next -fsS -H "$AUTH" --json "{\"path\": \"/small/$u.$n\", \"text\": \"x\"}"
            "$HTTP/api/v1/tree/create")
        [ $# = 1 ] ||
            requests+=(--next -fsS -H "$AUTH" "$HTTP/api/v1/tree/content?path=/small/$u.$n")
    done
    go && curl --fail-early "${requests[@]:1}"
}
etcd_create() {
    local n key requests=() url=http://$ETCDCTL_ENDPOINTS/v3/kv
    for ((n = 0; n < $1; n++)); do
        key=$(encoded "$u.$n")
        requests+=(--next -fsS -d "{\"key\": \"$key\", \"value\": \"eA==\"}" "$url/put")
        [ $# = 1 ] || requests+=(--next -fsS -d "{\"key\": \"$key\"}" "$url/range")
    done
    go && curl --fail-early "${requests[@]:1}"
}

readonly PAGE=$(scaled 500)
readonly READ_REQUEST="{\"key\": \"$(encoded small/f)\"}"
readonly LIST_REQUEST="{\"key\": \"$(encoded wide/)\", \"range_end\": \"$(encoded wide0)\",
    \"limit\": $PAGE, \"keys_only\": true}"

row http-read etcd \
    keepfs 'get tree/content?path=/small/f' 'jq -r .text | is x' \
    etcd 'gateway kv/range "$READ_REQUEST"' 'jq -r ".kvs[0].value | @base64d" | is x'
row http-create etcd \
    keepfs 'create 1' 'is x <$O/small/$u.0' \
    etcd 'etcd_create 1' 'etcd_value $u.0 | is x'
row http-create-read etcd \
    keepfs 'create 20 read' 'jq -r .text | has 20 ^x' \
    etcd 'etcd_create 20 read' 'jq -r ".kvs[0].value" | has 20 ^eA=='
row http-list-wide wide \
    keepfs 'get "tree/list?path=/wide/flat&limit=$PAGE"' 'jq ".entries | length" | is $PAGE' \
    etcd 'gateway kv/range "$LIST_REQUEST"' 'jq ".kvs | length" | is $PAGE'

# The first word of a file is in no other.
row http-search-wide wide \
    keepfs 'read -r word _ <$KEY && get "tree/search?path=/wide&text=$word&content=true"' \
        'jq -r ".stopped // .matches[].path" | is /$KEY' \
    grep 'read -r word _ <$KEY && grep -ril $word wide' 'is $KEY'
row http-overview etcd \
    keepfs 'get overview' 'holds ".members | length == 3"' \
    etcd 'gateway maintenance/status {}' 'holds .leader'
row http-history versions \
    keepfs 'get "tree/history?path=/small/versions&limit=1000"' \
        'jq -r ".changes[].diff" | has_versions' \
    git git_log has_versions
row http-download-many many \
    keepfs 'get "backups/download?node=many&snapshot=$NEW&path=$W/many"' 'tar -t | has_files many' \
    borg 'borg_in many export-tar ::last -' 'tar -t | has_files many'
row http-download-large large \
    keepfs 'snapshot=$(get backups/snapshots?node=large | jq -r .snapshots[0].name) && go &&
        get "backups/download?node=large&snapshot=$snapshot&path=$W/large/file"' \
        'cmp - large/file' \
    borg 'borg_in large extract --stdout ::last' 'cmp - large/file'
