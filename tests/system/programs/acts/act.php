<?php
[, $act, $path] = $argv;
$text = getenv("TEXT") . "\n";

function hold($succeeded) {
    $succeeded or exit(1);
    echo "held\n";
    fgets(STDIN);
}

match ($act) {
    "print" => print($text),
    "die" => (print($text)) && posix_kill(getmypid(), 9),
    "save" => file_put_contents($path, $text, LOCK_EX) or exit(1),
    "leave" => fwrite($file = fopen($path, "w"), $text),
    "enter" => hold(file_put_contents($path, getmypid() . "\n")),
    "claim" => hold(rename($path, $argv[3])),
    "lock" => hold(flock($file = fopen($path, "c"), LOCK_EX)),
};
