# A `backup` directory takes 200,000 names, at whatever depth, and stores them all.
. "$here/../backup/scenarios/stored_scripts.sh"
directories db
cat >fill.py <<'END'
import os
from concurrent.futures import ThreadPoolExecutor


def fill(directory):
    os.mkdir(directory)
    for name in range(1999):
        os.symlink("target", f"{directory}/{name}")


with ThreadPoolExecutor(16) as pool:
    list(pool.map(fill, map(str, range(100))))
END
d=$nodes/db/backup
adding db "python3 $work/fill.py; rm 0/0; echo 1 >file"

for refused in "touch $d/more" "mkdir $d/1/more" "ln $d/file $d/more" "ln -s file $d/more"; do
    fails_with 'No space left' $refused
done
adding db 'rm 0/1; echo 2 >more; mv more 1/moved'
restore db
equal "$(names_in back | wc -l) $(cat back/{file,1/moved} | xargs)" '200000 1 2'
