# Runs $SCRIPTS scripts of generator.py, from the seed $FIRST on.
cc -pthread -o bin/threads "$here/../programs/acts/threads.c"
mkdir local o/{plain,atomic}
keepfs role o/atomic --atomic

/usr/bin/python3 "$here/../programs/generator.py" "$FIRST" "$SCRIPTS"
never grep 'not saved' h.log
keepfs status --check h
