# With `exclude_syntax = restic`, each pattern leaves out what it does in restic.
. "$here/../backup/scenarios/common.sh"
export RESTIC_PASSWORD=x RESTIC_REPOSITORY=theirs
restic -q init

# Each pattern has a directory of its own, with the same entries.
patterns=('[!a]' '[^a]' '[!]' '[a!]' '[!^]' '[\^a]' '[!-9]' '[^!-9]' '[\]]' '[\-a]' '[a\-c]' '[\\]'
    '[{]' '[{}]' '\{' '{a,b}' '\[!a]' '[!a]*' 'x[^a]y' 'x[+-9]y' '[[:alpha:]]' '[c-a]' '[A-a]' '[!]a]')
for number in "${!patterns[@]}"; do
    mkdir -p src/$number/x
    (cd src/$number; touch -- a b c A 0 ab ba x/y xby x.y '!' '^' - ']' '[' '\' '{' '}' '{a,b}' '[!a]' 'a]' '!a]')
    echo "$work/src/$number/${patterns[number]}"
done >list
mkdir src/back
touch src/back/{a,b}
printf '%s\n' "$work/src/back/*" '!back/[!a]' >>list

theirs() {
    restic -q --no-cache backup "$@" "$work/src"
    restic --no-cache ls latest | grep "^$work/src" | sort
}
ours() {
    backup run $1 >/dev/null
    (cd $nodes/$1/snapshots/latest/files; find ".$work/src" | cut -c 2- | sort)
}

node file "full path=$work/src exclude_file=$work/list exclude_syntax=restic"
diff <(theirs --exclude-file list) <(ours file)
node own "full path=$work/src exclude=[!a]b exclude=x[^a]y exclude_syntax=restic"
diff <(theirs --exclude '[!a]b' --exclude 'x[^a]y') <(ours own)

# A restore deletes by the same meaning.
touch src/back/{ab,cb}
backup restore own:$work/src/back --in-place --delete
equal "$(ls src/back | xargs)" 'a ab b'

# Without the setting, `!` negates a class.
node git "full path=$work/src/back exclude=[!a]"
equal "$(ours git | grep -o 'back/.*' | xargs)" 'back/a back/ab'

# A task's own `/back` also applies in its path, in either syntax.
for syntax in keepfs restic; do
    node $syntax "full path=$work/src exclude=/back exclude_syntax=$syntax"
    for command in check run; do prints "an exclude leaves out $work/src/back," backup $command $syntax; done
    for pattern in ./back $work/src/back; do
        echo "full path=$work/src exclude=$pattern exclude_syntax=$syntax" >$nodes/$syntax/strategy
        never prints warning backup run $syntax
    done
done
