#!/usr/bin/env bash
# Builds keepfs and starts three replicas on this host, mounted at DIR/a, DIR/b and DIR/c.
# On Debian it first installs a C compiler and fusermount3 if they are missing.
#
#   playground.sh DIR [OPTION...]
set -euo pipefail
checkout=$(dirname "$0")/..

if [ $# = 0 ]; then
    echo "usage: $0 DIR [OPTION...]" >&2
    exit 2
fi
# Fail before the build, which takes minutes.
if [[ $1 != -* ]] && ! { mkdir -p "$1" && [ -w "$1" ]; }; then
    echo "cannot write to $1: run this as root, or name a directory of your own, such as ~/k" >&2
    exit 1
fi
if command -v apt-get >/dev/null; then
    "$checkout/.ci/install-packages" fuse3 gcc libc6-dev
fi

# With an example, Cargo chooses the same features as for the tests, so they reuse this build.
target=$(realpath -m "${CARGO_TARGET_DIR:-$checkout/target}")
[ -e "$target/debug/keepfs" ] || echo "Building keepfs, which takes about 7 minutes on two cores." >&2
(cd "$checkout" && cargo build --locked --target-dir "$target" --bin keepfs --example tree)
exec "$target/debug/keepfs" playground "$@"
