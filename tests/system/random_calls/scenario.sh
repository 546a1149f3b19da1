# Runs driver.py with the arguments in $CALLS. See there for how to run it against any binary.
serve_zookeeper
/usr/bin/python3 -BS "$here/../random_calls/driver.py" $CALLS </dev/null
