# Runs the table of writers.py with tools that keepfs does not know.
. "$here/renamed.sh"
export RENAMED=$renamed
. "$here/writers.sh"
