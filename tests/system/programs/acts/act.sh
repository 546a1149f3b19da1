set -e
hold() { echo held; read -r line || :; }

case $1 in
print) echo "$TEXT" ;;
die) /bin/echo "$TEXT"; kill -9 $$ ;;
save) echo "$TEXT" >"$2" ;;
leave) exec >"$2"; echo "$TEXT" ;;
enter) echo $$ >"$2"; hold ;;
claim) mv "$2" "$3"; hold ;;
lock) exec 9>"$2"; flock 9 9>&9; hold ;;
esac
