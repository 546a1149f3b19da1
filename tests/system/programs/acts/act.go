package main

import (
	"fmt"
	"io"
	"os"
	"syscall"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func hold(err error) {
	check(err)
	fmt.Println("held")
	io.ReadAll(os.Stdin)
}

func main() {
	path, text := os.Args[2], os.Getenv("TEXT")+"\n"
	switch os.Args[1] {
	case "print":
		fmt.Print(text)
	case "die":
		fmt.Print(text)
		syscall.Kill(os.Getpid(), syscall.SIGKILL)
	case "save":
		check(os.WriteFile(path, []byte(text), 0644))
	case "leave":
		file, err := os.Create(path)
		check(err)
		file.WriteString(text)
	case "enter":
		hold(os.WriteFile(path, []byte(fmt.Sprintln(os.Getpid())), 0644))
	case "claim":
		hold(os.Rename(path, os.Args[3]))
	case "lock":
		descriptor, err := syscall.Open(path, os.O_RDWR|os.O_CREATE, 0644)
		check(err)
		hold(syscall.Flock(descriptor, syscall.LOCK_EX))
	}
}
