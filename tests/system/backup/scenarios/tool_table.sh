# The tools that write a node's `backup`, for tools.sh and renamed_tools.sh.
sftp='-q -D /usr/lib/openssh/sftp-server'

# Each copies `data` to $f.
declare -A tools=(
    [cp]='cp -p data $f' [sparse]='cp --sparse=always data $f' [dd]='dd if=data of=$f conv=fsync bs=64k'
    [cp-anew]='cp --remove-destination data $f' [install]='install data $f' [mv]='cp data e; mv e $f'
    [rsync]='rsync -a data $f' [rsync-delta]='rsync -aXS --no-whole-file data $f'
    [upload]='scp $sftp data host:$f' [download]='scp $sftp host:$work/data $f'
    [sftp]='echo put data $f | sftp $sftp -b -' [curl]='curl -so $f file://$work/data'
    [zstd]='zstd <data | zstd --no-sparse -df -o $f' [sponge]='sponge $f <data'
    [rename]='cat data >$f.tmp && cmp data $f.tmp && mv $f.tmp $f'
    [mktemp]='t=$(mktemp -p ${f%/*}); split -n 3 --filter "cat >>$t" data; mv $t $f.new; mv $f.new $f'
    [seek]='truncate -r data $f.tmp; dd if=data of=$f.tmp conv=notrunc,sparse bs=64k; mv $f.tmp $f'
    [go]='./copy data $f' [java]='java -XX:-UsePerfData Copy data $f'
    [node]='command node -e "fs.copyFileSync(\"data\", \"$f~\"); fs.renameSync(\"$f~\", \"$f\")"'
    [python]='/usr/bin/python3 -c "import os, shutil; os.replace(shutil.copy2(\"data\", \"$f~\"), \"$f\")"'
)
