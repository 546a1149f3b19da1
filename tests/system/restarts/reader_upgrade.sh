# A reader to which 0.1.9 gives the old contents of a truncated file can read them to their end.
seq 99999 | tee whole >h/file
sh -c "touch truncated; $until_go" >h/file & writer=$!
soon test -e truncated

exec 5<h/file
head -c 100K <&5 >copy
restart
cat <&5 >>copy
cmp whole copy

touch go
wait $writer
