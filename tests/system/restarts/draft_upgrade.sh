# The drafts of an earlier release are finished, or dropped, by this build.
mkdir o/d
soon keepfs role o/d --atomic
echo old | tee o/d/{finished,killed}

for file in finished new killed; do
    sh -c "echo 1; touch $file; $until_go; echo 2" >h/d/$file & pid[$file]=$!
    soon test -e $file
done
restart
equal "$(cat h/d/* | xargs)" 'old old'

kill -9 "${pid[killed]}"
touch go
wait "${pid[killed]}" "${pid[finished]}" "${pid[new]}"
equal "$(cat o/d/{finished,new,killed} | xargs)" '1 2 1 2 old'
